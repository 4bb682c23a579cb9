# frozen_string_literal: true

# The consumer's side: each placed order gets one invoice.
class Invoice < ApplicationRecord
  # @param event_id [String] the message's header ce-id
  # @param body [String] the message's data
  # @return [void]
  def self.order_placed(event_id, body)
    order = JSON.parse(body)
    Inbox.once('billing', event_id) do
      create!(order_id: order['id'], total: order['total'])
    end
  end
end
