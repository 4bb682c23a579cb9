using System.Globalization;
using System.Net;
using System.Net.Sockets;

namespace Recipes;

// A proxy to the tests' PostgreSQL that closes the connection at the first COMMIT, after passing it on or not.
internal sealed class CommitCutter : IDisposable
{
    private readonly TcpListener listener = new(IPAddress.Loopback, 0);
    private readonly bool commits;
    private volatile bool hasCut;

    public CommitCutter(bool commits)
    {
        this.commits = commits;
        listener.Start();
        _ = Task.Run(Accept);
    }

    public int Port => ((IPEndPoint)listener.LocalEndpoint).Port;

    public bool HasCut => hasCut;

    public void Dispose() => listener.Dispose();

    private async Task Accept()
    {
        while (true)
        {
            _ = Serve(await listener.AcceptTcpClientAsync());
        }
    }

    private async Task Serve(TcpClient accepted)
    {
        var port = int.Parse(Edition.Setting("TEST_PORT"), CultureInfo.InvariantCulture);
        using var client = accepted;
        using var server = new TcpClient("127.0.0.1", port);
        _ = server.GetStream().CopyToAsync(client.GetStream());
        var buffer = new byte[65536];
        while (await client.GetStream().ReadAsync(buffer) is > 0 and var length)
        {
            if (!hasCut && buffer.AsSpan(0, length).EndsWith("COMMIT\0"u8))
            {
                hasCut = true;
                client.Close();
                await server.GetStream().WriteAsync(buffer.AsMemory(0, commits ? length : 0));
                return;
            }
            await server.GetStream().WriteAsync(buffer.AsMemory(0, length));
        }
    }
}
