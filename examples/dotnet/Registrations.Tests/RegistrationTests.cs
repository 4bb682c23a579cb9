using System.Net;
using System.Net.Http.Json;

namespace Registrations.Tests;

public sealed class RegistrationTests(Service service) : IClassFixture<Service>, IAsyncLifetime
{
    private static readonly RegisterRequest Attendee = new("pgconf", "attendee@example.com");

    private readonly HttpClient client = service.CreateClient();

    public Task InitializeAsync() => Service.ResetAsync();

    public Task DisposeAsync() => Task.CompletedTask;

    [Fact]
    public async Task RegisteringMakesAnEvent()
    {
        var id = await RegisterAsync();

        var payloads = await Service.QueryAsync<string>(
            $"SELECT payload_text FROM outbox.history('registration', {id})");
        Assert.Equal(["""{"email":"attendee@example.com","price":250}"""], payloads);
    }

    [Fact]
    public async Task ARefusedRegistrationMakesNoEvent()
    {
        await RegisterAsync();

        var response = await client.PostAsJsonAsync("/registrations", Attendee);

        Assert.Equal(HttpStatusCode.Conflict, response.StatusCode);
        var all = await Service.QueryAsync<string>($"SELECT event_type FROM outbox.events ORDER BY position");
        Assert.Equal(["conference.created", "registered"], all);
    }

    [Fact]
    public async Task CancellingRefundsAPayment()
    {
        var id = await RegisterAsync();

        await client.PostAsync($"/registrations/{id}/payment", null);
        await client.PostAsync($"/registrations/{id}/cancellation", null);

        Assert.Equal(["registered", "paid", "cancelled", "refunded"], await EventTypesAsync(id));
    }

    [Fact]
    public async Task OnlyOneOfConcurrentPaymentsCounts()
    {
        var id = await RegisterAsync();

        var responses = await Task.WhenAll(
            Enumerable.Range(0, 4).Select(_ => client.PostAsync($"/registrations/{id}/payment", null)));

        Assert.Single(responses, response => response.IsSuccessStatusCode);
        Assert.Equal(["registered", "paid"], await EventTypesAsync(id));
    }

    private static Task<List<string>> EventTypesAsync(string id) => Service.QueryAsync<string>(
        $"SELECT event_type FROM outbox.history('registration', {id}) ORDER BY position");

    private async Task<string> RegisterAsync()
    {
        var response = await client.PostAsJsonAsync("/registrations", Attendee);
        return (await response.EnsureSuccessStatusCode().Content.ReadFromJsonAsync<Guid>()).ToString();
    }
}
