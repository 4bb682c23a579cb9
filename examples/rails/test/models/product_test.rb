# frozen_string_literal: true

require 'test_helper'

# A test that commits, and so must clean up.
class ProductTest < ActiveSupport::TestCase
  self.use_transactional_tests = false

  teardown do
    ApplicationRecord.connection.truncate_tables(*ApplicationRecord.connection.tables)
    reset_outbox
  end

  test 'each change of a product makes an event' do
    product = Product.create!(name: 'Desk')
    Product.update_all(name: 'Table')

    assert_equal %w[product.created product.updated], events_of('product', product.id).map(&:first)
  end
end
