# frozen_string_literal: true

# An order and its event commit together, because after_create runs in the transaction of the save.
class Order < ApplicationRecord
  belongs_to :product

  after_create { Outbox.enqueue('order', id, 'placed', slice(:id, :total)) }
end
