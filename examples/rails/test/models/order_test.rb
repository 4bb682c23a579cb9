# frozen_string_literal: true

require 'test_helper'

# Each test rolls back, so its events are never published.
class OrderTest < ActiveSupport::TestCase
  fixtures :products

  test 'placing an order enqueues an event' do
    order = Order.create!(product: products(:lamp), total: 99.5)

    assert_equal [['placed', { 'id' => order.id, 'total' => '99.5' }]], events_of('order', order.id)
  end

  test 'a rollback leaves no event' do
    Order.transaction do
      Order.create!(id: 42, product: products(:lamp), total: 99.5)
      raise ActiveRecord::Rollback
    end

    assert_empty events_of('order', 42)
  end
end
