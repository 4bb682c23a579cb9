using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;

namespace PgOutbox;

// Gives a structured CloudEvent the form of a binary one.
internal static class CloudEvents
{
    private static readonly JsonDocumentOptions AnyDepth = new() { MaxDepth = int.MaxValue };

    // Returns any other message as it is, also a binary event whose payload looks like an envelope.
    public static QueueMessage Unwrap(QueueMessage message)
    {
        if (message.Payload.Span.IndexOf("\"specversion\""u8) < 0
            || message.Headers.Keys.Contains("ce-id", StringComparer.OrdinalIgnoreCase))
        {
            return message;
        }
        try
        {
            using var document = JsonDocument.Parse(message.Payload, AnyDepth);
            var envelope = document.RootElement;
            return IsEnvelopeOf(message, envelope)
                ? message with { Payload = DataOf(envelope), Headers = HeadersOf(message, envelope) }
                : message;
        }
        catch (Exception error) when (error is JsonException or FormatException or InvalidOperationException)
        {
            return message;
        }
    }

    private static bool IsEnvelopeOf(QueueMessage message, JsonElement body) =>
        body.ValueKind == JsonValueKind.Object
        && body.TryGetProperty("specversion", out _)
        && body.TryGetProperty("type", out var type)
        && type.ToString() == message.Type;

    private static byte[] DataOf(JsonElement envelope)
    {
        if (!envelope.TryGetProperty("data", out var data))
        {
            return envelope.TryGetProperty("data_base64", out var bytes) ? bytes.GetBytesFromBase64() : [];
        }
        var isText = data.ValueKind == JsonValueKind.String
            && envelope.TryGetProperty("datacontenttype", out var type)
            && !type.ToString().Split(';')[0].TrimEnd().EndsWith("json", StringComparison.OrdinalIgnoreCase);
        return isText ? Encoding.UTF8.GetBytes(data.ToString()) : JsonMarshal.GetRawUtf8Value(data).ToArray();
    }

    private static Dictionary<string, string> HeadersOf(QueueMessage message, JsonElement envelope)
    {
        Dictionary<string, string> headers = new(message.Headers);
        foreach (var attribute in envelope.EnumerateObject())
        {
            if (attribute.Name is not ("data" or "data_base64") && attribute.Value.ValueKind != JsonValueKind.Null)
            {
                headers.TryAdd($"ce-{attribute.Name}", PercentEncoded(attribute.Value.ToString()));
            }
        }
        return headers;
    }

    // A header of a binary event has printable ASCII, without spaces, quotes and percent signs.
    private static string PercentEncoded(string value) => string.Concat(Encoding.UTF8.GetBytes(value)
        .Select(code => code is > 32 and < 127 and not ((byte)'"' or (byte)'%') ? $"{(char)code}" : $"%{code:X2}"));
}
