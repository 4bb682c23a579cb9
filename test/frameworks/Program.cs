// The applications of test/t/dotnet/adoptions.pl:
//
//   Frameworks NAME before    creates the tables, and writes while the old broker is down
//   Frameworks NAME after     writes again, and prints each message that the old broker gets

using Shop;

Func<bool, Task> run = args[0] switch
{
    "ef-core" => EfCoreShop.Run,
    "wolverine" => WolverineShop.Run,
    "cap" => CapShop.Run,
    "marten" => MartenShop.Run,
    _ => throw new ArgumentException($"There is no application {args[0]}."),
};
await run(args[1] == "after");
