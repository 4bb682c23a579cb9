# frozen_string_literal: true

# The application's own tables.
class CreateShop < ActiveRecord::Migration[6.1]
  # @return [void]
  def change
    create_table(:products) { |t| t.string :name, null: false }

    create_table :orders do |t|
      t.references :product, null: false, foreign_key: true
      t.decimal :total, null: false
    end

    create_table :invoices do |t|
      t.bigint :order_id, null: false
      t.decimal :total, null: false
    end
  end
end
