# frozen_string_literal: true

# The models, Outbox and Inbox all use the connection of this class.
class ApplicationRecord < ActiveRecord::Base
  self.abstract_class = true
end
