# frozen_string_literal: true

# Enqueues events in the current transaction.
module Outbox
  # @param aggregate_type [String]
  # @param aggregate_id [#to_s]
  # @param event_type [String]
  # @param payload [#to_json]
  # @param event_id [String, nil] a UUID. If an event has it already, no event is added.
  # @return [String] the event's id
  def self.enqueue(aggregate_type, aggregate_id, event_type, payload, event_id: nil)
    query = "SELECT outbox.enqueue(?, ?, ?, ?, event_id => ?, on_conflict => 'return') AS id"
    values = [aggregate_type, aggregate_id.to_s, event_type, payload.to_json, event_id]
    sql = ApplicationRecord.sanitize_sql([query, *values])
    # With select_value, the query cache would answer a second, equal call, and its event would be lost.
    ApplicationRecord.connection.exec_query(sql).first['id']
  end
end
