namespace Registrations;

// A migration captures this table, so its changes are published without any code here.
public sealed record Conference(string Id, decimal Price);
