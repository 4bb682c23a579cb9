# frozen_string_literal: true

# Installs the kit if the application has its file, and otherwise the extension.
class InstallOutbox < ActiveRecord::Migration[6.1]
  # @return [void]
  def up
    kit = Rails.root.join('db/outbox-source.sql')
    if kit.exist?
      # A plain execute would print the whole file.
      connection.execute(kit.read)
    else
      enable_extension 'outbox'
    end
  end

  # @return [void]
  def down
    raise ActiveRecord::IrreversibleMigration, 'Removing the outbox would lose its unpublished events.'
  end
end
