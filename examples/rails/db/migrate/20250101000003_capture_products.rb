# frozen_string_literal: true

# Without on_truncate, the table would refuse the TRUNCATE with which Rails empties a test database.
class CaptureProducts < ActiveRecord::Migration[6.1]
  # @return [void]
  def up
    execute "SELECT outbox.capture('products', 'product', on_truncate => 'event')"
  end

  # @return [void]
  def down
    execute "SELECT outbox.uncapture('products')"
  end
end
