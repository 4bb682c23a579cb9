package worker

import (
	"context"
	"fmt"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// send runs statements on the control connection. After an error, that is either usable or nil.
func (c *control) send(ctx context.Context, statements ...string) (driver.Result, error) {
	limited, cancel := context.WithTimeoutCause(ctx, silenceTimeout, errNoAnswer)
	defer cancel()
	if c.conn == nil {
		conn, err := c.Pool.Control(limited)
		if err != nil {
			return driver.Result{}, err
		}
		c.conn = conn
	}
	result, err := c.conn.Run(limited, statements...)
	if err != nil && !c.repair(limited, err) {
		c.conn.Discard()
		c.conn = nil
		if ctx.Err() == nil {
			c.Pool.CloseIdle(ctx)
		}
	}
	return result, err
}

// repair reports whether the connection can be used again after this error.
func (c *control) repair(ctx context.Context, cause error) bool {
	if !core.IsAnswer(cause) {
		return false
	}
	if _, err := c.conn.Run(ctx, core.Rollback); err != nil {
		return false
	}
	if core.SQLState(cause) == core.ReadOnlyTransaction {
		_, _ = c.conn.Run(ctx, core.EndReadOnlySession) // It fails if it succeeds.
		return false
	}
	return true
}

// setupError is one that only an administrator can cure.
type setupError struct {
	remedy string
	error
}

// check fails unless the database has all functions of a worker, and the role may call them.
func (c *control) check(ctx context.Context) error {
	result, err := c.send(ctx, core.MayListen)
	c.mayListen = result.Value() == "true"
	switch core.SQLState(err) {
	case core.UndefinedFunction:
		return setupError{"the database's outbox is too old, because this library needs 2.0.0 or newer. " +
			`Install the new version of outbox and run "ALTER EXTENSION outbox UPDATE". ` +
			"With the kit, run the new outbox-source.sql.", err}
	case core.InvalidSchemaName:
		return setupError{"the database has no outbox. Create the extension there, or install the kit.", err}
	case core.InsufficientPrivilege:
		if role, roleErr := c.send(ctx, core.RoleAsLiteral); roleErr == nil {
			return setupError{fmt.Sprintf("its role may not call all functions of a worker. As the role that "+
				`installed outbox, run "SELECT outbox.grant_consumer(%s)".`, role.Value()), err}
		}
	}
	return err
}

// fail notes that the worker cannot receive, and returns the wait until it tries again.
func (c *control) fail(ctx context.Context, err error) time.Duration {
	c.isReady.Store(false)
	c.mayHave.Store(true)
	c.isChecked = false
	c.failures++
	text := "outbox: the worker cannot receive, and will try again"
	if setup, ok := err.(setupError); ok {
		text, err = "outbox: the worker cannot receive: "+setup.remedy, setup.error
	} else if core.SQLState(err) == core.UndefinedObject {
		text = "outbox: the worker cannot receive: create its queue with outbox.subscribe_queue()"
	}
	if ctx.Err() == nil {
		c.log.errorRarely(ctx, text, err)
	}
	return backoff(c.failures)
}

// recovered follows the first receive() after the start or a failure. The listener connects only now, so that a
// missing queue does not fill the server's log.
func (c *control) recovered(ctx context.Context) {
	if c.failures > 0 {
		c.log.InfoContext(ctx, "outbox: the worker can receive now")
	}
	c.isChecked, c.failures = true, 0
	c.isReady.Store(true)
	source := c.Listener
	if source == nil && c.mayListen {
		source = c.conn.Listener()
	}
	c.member.leave()
	c.member = nil
	if source != nil && !c.NoListener {
		c.member = join(source, c.Queue, c.look, c.log.Logger)
	}
}

func (c *control) close(ctx context.Context) {
	c.member.leave()
	if c.conn != nil {
		c.conn.Release()
	}
	if !c.chores.isEmpty() {
		c.log.WarnContext(ctx, "outbox: the worker could not give all messages back: they return after their lease")
	}
}
