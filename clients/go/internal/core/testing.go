package core

import "context"

// HandleInTest runs the hooks and handlers of a queue behind a seal on a test's transaction.
// The root package sets it, so that outboxtest needs no public method of a queue.
var HandleInTest func(ctx context.Context, queue, tx any, messages []Message) error
