package outbox

import (
	"context"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

func init() {
	type anyQueue interface {
		handleInTest(ctx context.Context, tx any, rows []core.Message) error
	}
	core.HandleInTest = func(ctx context.Context, queue, tx any, rows []core.Message) error {
		return queue.(anyQueue).handleInTest(ctx, tx, rows)
	}
}

// handleInTest lets a handler's panic through, so that the test shows its stack.
func (q *Queue[Tx]) handleInTest(ctx context.Context, tx any, rows []core.Message) (err error) {
	d, err := q.newDispatcher()
	if err != nil {
		return err
	}
	var seal driver.Seal
	guarded, err := q.driver.GuardTx(tx.(Tx), &seal)
	if err != nil {
		return err
	}
	defer func() {
		if ending := seal.End(); err == nil {
			err = ending.Refusal
		}
		if seal.Cleanup != nil {
			seal.Cleanup()
		}
	}()
	return d.dispatch(driver.WithSeal(ctx, &seal), guarded, &seal, rows)
}
