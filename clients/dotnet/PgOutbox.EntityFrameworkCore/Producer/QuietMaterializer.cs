using System.Linq.Expressions;
using Microsoft.EntityFrameworkCore.Metadata;
using Microsoft.EntityFrameworkCore.Query;
using Outbox;
using Materializer = System.Func<Microsoft.EntityFrameworkCore.Storage.MaterializationContext, object>;

namespace PgOutbox;

// EF Core calls constructors and setters when it loads an entity. What they raise then has not happened, so this drops
// it. An IMaterializationInterceptor would make every row of every query several times as costly, and an
// IInstantiationBindingInterceptor would miss setters and lazy proxies.
internal sealed class QuietMaterializer(IStructuralTypeMaterializerSource inner) : IStructuralTypeMaterializerSource
{
    public Expression CreateMaterializeExpression(
        StructuralTypeMaterializerSourceParameters parameters, Expression materializationExpression)
    {
        var entity = inner.CreateMaterializeExpression(parameters, materializationExpression);
        return parameters.StructuralType is IEntityType type && type.ClrType.IsAssignableTo(typeof(IAggregate))
            ? Quiet(entity)
            : entity;
    }

    public Materializer GetMaterializer(IEntityType entityType) => Quiet(inner.GetMaterializer(entityType));

    public Materializer GetEmptyMaterializer(IEntityType entityType) => Quiet(inner.GetEmptyMaterializer(entityType));

    public Materializer GetMaterializer(IComplexType complexType) => inner.GetMaterializer(complexType);

    public Materializer GetEmptyMaterializer(IComplexType complexType) => inner.GetEmptyMaterializer(complexType);

    // For an entity in a JSON column, EF Core rewrites this code, and expects one block that ends with a variable.
    private static BlockExpression Quiet(Expression entity)
    {
        if (entity is not BlockExpression { Result: ParameterExpression } block)
        {
            var variable = Expression.Variable(entity.Type);
            block = Expression.Block([variable], Expression.Assign(variable, entity), variable);
        }
        var forget = Expression.Call(typeof(RaisedEvents), nameof(RaisedEvents.Forget), null, block.Result);
        return block.Update(block.Variables, [.. block.Expressions.SkipLast(1), forget, block.Result]);
    }

    private static Materializer Quiet(Materializer materialize) => context =>
    {
        var entity = materialize(context);
        RaisedEvents.Forget(entity);
        return entity;
    };
}
