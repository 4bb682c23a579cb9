# frozen_string_literal: true

require 'rails'
require 'active_record/railtie'
require 'rails/test_unit/railtie'

module Shop
  # An application with only models, and the defaults of the installed Rails.
  class Application < Rails::Application
    config.load_defaults Rails::VERSION::STRING.to_f
    config.root = File.expand_path('..', __dir__)
    config.eager_load = false

    # schema.rb has no functions or triggers, so it lacks the kit and the captures.
    config.active_record.schema_format = :sql
    config.active_record.dump_schemas = :all
  end
end
