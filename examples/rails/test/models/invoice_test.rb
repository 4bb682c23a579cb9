# frozen_string_literal: true

require 'test_helper'

# The test calls the handler itself, so it needs no NATS.
class InvoiceTest < ActiveSupport::TestCase
  test 'an event that arrives twice makes one invoice' do
    event_id = SecureRandom.uuid

    assert_difference 'Invoice.count', 1 do
      2.times { Invoice.order_placed(event_id, '{"id": 42, "total": "99.5"}') }
    end
  end

  test 'an event whose handler is cut short is handled when it arrives again' do
    event_id = SecureRandom.uuid

    assert_raises(Inbox::RolledBack) { catch(:timeout) { Inbox.once('billing', event_id) { throw :timeout } } }
    assert_difference 'Invoice.count', 1 do
      Invoice.order_placed(event_id, '{"id": 42, "total": "99.5"}')
    end
  end
end
