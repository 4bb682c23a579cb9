using System.Data;
using Microsoft.EntityFrameworkCore.Storage;
using Npgsql;

namespace PgOutbox;

// The transaction that takes a message or a batch. The control connection can look at it and end it, while the
// handler's connection is busy or dead.
internal sealed class MessageTransaction(QueueDefinition queue, QueueConnection connection, ControlConnection control)
{
    private const string NotThereToTake = "OBQ01";

    // A COMMIT has to run the query of this cursor, which fails. The cursor holds a snapshot until it is closed.
    private const string DeclareSealSql = """
        DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')
        """;

    // The advisory lock marks the session, also behind a pooler and if the answer to this statement is lost.
    private const string BeforeTakeSql = """
        SELECT pg_backend_pid(), pg_current_xact_id()::text, pg_try_advisory_xact_lock(@p3, @p4)::text,
               set_config('lock_timeout', '1s', true)
        """;

    private const string AfterTakeSql = """
        set_config('lock_timeout', earlier_timeout, true) FROM current_setting('lock_timeout') AS earlier_timeout
        """;

    private const string TakeSql = $"{BeforeTakeSql}, outbox.take(@p1, @p2)::text, {AfterTakeSql}";
    private const string TakeManySql = $"{BeforeTakeSql}, outbox.take_many(@p1, @p2)::text, {AfterTakeSql}";

    // This fails if the handler has caught an SQL error. The commit would roll back without an exception.
    private const string CheckSql = "SELECT pg_current_xact_id_if_assigned()::text";

    // This can replace that check, because the cursor does not outlive its transaction.
    private const string CloseSealSql = "CLOSE outbox_seal";

    // This has no row if the session is gone.
    private const string StatusSql = "SELECT pg_xact_status(@p2::xid8) FROM pg_stat_get_activity(@p1)";

    // Only the role that has logged in is sure to have the right to end its sessions.
    private const string TerminateSql = """
        SET LOCAL ROLE NONE;
        SELECT pg_terminate_backend(pid, 1000) FROM pg_locks
        WHERE locktype = 'advisory' AND classid = @p1::oid AND objid = @p2::oid AND objsubid = 2 AND granted
        """;

    private readonly (int High, int Low) mark = (Random.Shared.Next(), Random.Shared.Next());
    private IDbContextTransaction? transaction;
    private (int Pid, string Id) onServer;

    // The library's latest COMMIT or ROLLBACK. It is set before that makes the connection busy.
    private volatile Task ending = Task.CompletedTask;

    // EF Core's transaction, from TakeAsync() on.
    public IDbContextTransaction Current => transaction!;

    // Whether a statement runs on the connection, or a reader is open.
    public bool IsBusy => (State & (ConnectionState.Executing | ConnectionState.Fetching)) != 0;

    public ConnectionState State =>
        (connection.DbConnection as NpgsqlConnection)?.FullState ?? connection.DbConnection.State;

    // Whether a statement that begins now can be a handler's on this connection, and has to be judged. While the
    // library ends the transaction, the connection is busy whatever the handler's branches do on other connections.
    public bool IsBusyForHandler()
    {
        while (IsBusy)
        {
            var seen = ending;
            if (!seen.IsCompleted && Seal.IsOpen(Current.GetDbTransaction()))
            {
                // A statement on this connection would still be within the transaction.
                return false;
            }
            // The server has answered, so this wait is short.
            if (!seen.Wait(QueueConnection.Deadline) || (IsBusy && seen == ending))
            {
                return true;
            }
        }
        return false;
    }

    // Returns false if a message was no longer there.
    public async Task<bool> TakeAsync(QueueMessage[] messages)
    {
        transaction = await connection.Db.Database.BeginTransactionAsync();
        try
        {
            var take = queue.HasBatches ? TakeManySql : TakeSql;
            var sql = queue.Options.RefuseSqlCommit ? $"{DeclareSealSql}; {take}" : take;
            object ids = queue.HasBatches ? Array.ConvertAll(messages, message => message.Id) : messages[0].Id;
            var rows = await connection.QueryAsync(sql, queue.Name, ids, mark.High, mark.Low);
            onServer = ((int)rows[0][0], (string)rows[0][1]);
            return true;
        }
        catch (PostgresException error) when (error.SqlState == NotThereToTake)
        {
            return false;
        }
    }

    public Task CommitAsync(CancellationToken token) => EndAsync(async () =>
    {
        if (queue.Options.RefuseSqlCommit)
        {
            await connection.QueryAsync(CloseSealSql);
        }
        else if (!onServer.Id.Equals((await connection.QueryAsync(CheckSql))[0][0]))
        {
            throw Seal.Ended();
        }
        await Current.CommitAsync(token);
    });

    // Both return false if the server cannot be asked.
    public async Task<bool> HasCommittedAsync() => await StatusAsync() is [["committed"]];

    public async Task<bool> IsLostAsync() => await StatusAsync() is [] or [["aborted"]];

    // Returns false if the connection is busy, lost or silent.
    public async Task<bool> TryRollBackAsync()
    {
        try
        {
            if (State != ConnectionState.Open)
            {
                return false;
            }
            if (transaction is not null && Seal.IsOpen(transaction.GetDbTransaction()))
            {
                await EndAsync(() => connection.QueryAsync("ROLLBACK")).WaitAsync(QueueConnection.Deadline);
            }
            return true;
        }
        catch (Exception)
        {
            return false;
        }
    }

    // Ends the session if it still has the transaction. Closing the socket would not end a running statement.
    public Task TerminateAsync() => control.QueryAsync(TerminateSql, [mark.High, mark.Low]);

    public ValueTask ForgetAsync() => transaction?.DisposeAsync() ?? default;

    private async Task EndAsync(Func<Task> statements)
    {
        var ended = new TaskCompletionSource();
        ending = ended.Task;
        try
        {
            await statements();
        }
        finally
        {
            ended.SetResult();
        }
    }

    private async Task<List<object[]>?> StatusAsync()
    {
        try
        {
            return await control.QueryAsync(StatusSql, [onServer.Pid, onServer.Id]);
        }
        catch (Exception)
        {
            // The worker logs an outage when it next tries to receive.
            return null;
        }
    }
}
