using System.Diagnostics;

namespace PgOutbox;

// The received messages that one slot works on: a single one, or a batch, which is halved when it fails.
internal sealed class Batch(QueueMessage[] messages)
{
    private readonly long receivedAt = Stopwatch.GetTimestamp();

    // The parts that are neither handled nor given back, in order.
    private List<QueueMessage[]> waiting = [messages];

    public QueueMessage[] Messages { get; } = messages;

    public int Handled { get; set; }

    // The first error that had a part halved.
    public Exception? HalvedBy { get; set; }

    public TimeSpan Age => Stopwatch.GetElapsedTime(receivedAt);

    // Removes the next part, or returns null at the end.
    public QueueMessage[]? Next()
    {
        if (waiting is not [var part, ..])
        {
            return null;
        }
        waiting.RemoveAt(0);
        return part;
    }

    public void Halve(QueueMessage[] part) =>
        waiting.InsertRange(0, [part[..(part.Length / 2)], part[(part.Length / 2)..]]);

    public QueueMessage[] RemoveAll() => Remove(_ => true);

    // Removes the later messages of the part's aggregates. This only saves calls: take_many() keeps the order.
    public QueueMessage[] RemoveFollowers(QueueMessage[] part)
    {
        var aggregates = part.Select(AggregateOf).ToHashSet();
        return Remove(message => aggregates.Contains(AggregateOf(message)));
    }

    private static (string, string) AggregateOf(QueueMessage message) => (message.AggregateType, message.AggregateId);

    private QueueMessage[] Remove(Func<QueueMessage, bool> isChosen)
    {
        QueueMessage[] removed = [.. waiting.SelectMany(part => part).Where(isChosen)];
        waiting = [.. waiting
            .Select(part => Array.FindAll(part, message => !isChosen(message)))
            .Where(part => part.Length > 0)];
        return removed;
    }
}
