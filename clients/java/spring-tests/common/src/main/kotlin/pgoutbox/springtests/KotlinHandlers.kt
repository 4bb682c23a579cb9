package pgoutbox.springtests

import java.time.Instant
import java.util.concurrent.LinkedBlockingQueue
import pgoutbox.Event
import pgoutbox.spring.OutboxHandler

data class Parcel(val id: Long, val sentAt: Instant, val labels: List<String>, val note: String? = null)

class KotlinHandlers {
    val received = LinkedBlockingQueue<Parcel>()

    @OutboxHandler(queue = "typed", type = ["parcel"])
    fun one(event: Event<Parcel>) {
        received.add(event.payload())
    }

    @OutboxHandler(queue = "batches", type = ["parcels"])
    fun many(events: List<Event<List<Parcel>>>) {
        events.flatMapTo(received) { it.payload() }
    }
}

class SuspendingHandler {
    @OutboxHandler(queue = "plain", type = ["run"])
    suspend fun handle(event: Event<Parcel>) {
        println(event)
    }
}
