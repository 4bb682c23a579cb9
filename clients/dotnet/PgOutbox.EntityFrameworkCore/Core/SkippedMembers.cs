using System.Collections;
using System.Reflection;
using System.Runtime.CompilerServices;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace PgOutbox;

// Finds the fields of a payload that have a member in the class, and have left it empty. The serializer skips a
// property without a public setter, and by default a public field.
internal static class SkippedMembers
{
    // Most classes have none, and their payloads are not read again.
    private static readonly ConditionalWeakTable<JsonTypeInfo, Member[]> ByType = [];

    public static IEnumerable<string> FieldsOf(ReadOnlySpan<byte> payload, JsonTypeInfo type, object value)
    {
        var empty = Array.FindAll(ByType.GetValue(type, Find), member => IsEmpty(member, value));
        if (empty is [])
        {
            return [];
        }
        List<string> fields = [];
        var reader = Payloads.ReaderOf(payload, type);
        reader.Read();
        while (reader.Read() && reader.TokenType == JsonTokenType.PropertyName)
        {
            var field = reader.GetString()!;
            if (empty.Any(member => field.Equals(member.Name, StringComparison.OrdinalIgnoreCase)))
            {
                fields.Add(field);
            }
            reader.Skip();
        }
        return fields;
    }

    private static Member[] Find(JsonTypeInfo type)
    {
        var properties = type.Properties
            .Where(member => Payloads.HoldsData(member, type) && !Payloads.IsFilled(member, type))
            .Select(member => new Member(member.Name, member.PropertyType, member.Get!));
        var fields = type.Type.GetFields(BindingFlags.Public | BindingFlags.Instance)
            .Where(member => !member.IsDefined(typeof(JsonIgnoreAttribute)))
            .Select(member => new Member(
                type.Options.PropertyNamingPolicy?.ConvertName(member.Name) ?? member.Name,
                member.FieldType, member.GetValue))
            .Where(member => type.Properties.All(known => known.Name != member.Name));
        return [.. properties, .. fields];
    }

    private static bool IsEmpty(Member member, object owner) =>
        member.Get(owner) is var value
        && (value is null or "" or ICollection { Count: 0 } || Payloads.IsZero(value, member.Type));

    private sealed record Member(string Name, Type Type, Func<object, object?> Get);
}
