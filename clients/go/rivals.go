package outbox

import (
	"fmt"
	"sync"
)

// place is a queue in a database.
type place struct {
	database any
	queue    string
}

type occupants struct {
	signature string
	count     int
}

// claims has the queues that this process runs.
var claims = struct {
	sync.Mutex
	byPlace map[place]occupants
}{byPlace: map[place]occupants{}}

// claim refuses a second worker with other handlers. Each message goes to only one of the two, so each would miss
// some of its events.
func claim(p place, signature string) (leave func(), err error) {
	claims.Lock()
	defer claims.Unlock()
	present := claims.byPlace[p]
	if present.count > 0 && present.signature != signature {
		return nil, fmt.Errorf("%w with other handlers: register all handlers of %q on one Queue, "+
			"or give each its own queue", ErrRival, p.queue)
	}
	claims.byPlace[p] = occupants{signature, present.count + 1}
	return func() {
		claims.Lock()
		defer claims.Unlock()
		if count := claims.byPlace[p].count - 1; count > 0 {
			claims.byPlace[p] = occupants{signature, count}
		} else {
			delete(claims.byPlace, p)
		}
	}, nil
}
