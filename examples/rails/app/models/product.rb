# frozen_string_literal: true

# The table is captured, so every change makes an event, even by update_all, which skips callbacks.
class Product < ApplicationRecord
  has_many :orders
end
