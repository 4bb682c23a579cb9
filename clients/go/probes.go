package outbox

import (
	"net/http"
	"path"
	"slices"
)

// Prober is what [Probes] asks. Each [Queue] is one.
type Prober interface {
	Alive() bool
	Ready() bool
}

// Probes answers the paths that end in /livez and /readyz: with 200 if all these queues are alive or ready,
// and otherwise with 503. It asks no database. Without a queue, the answer is 503.
func Probes(queues ...Prober) http.Handler {
	questions := map[string]func(Prober) bool{"livez": Prober.Alive, "readyz": Prober.Ready}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		holds := questions[path.Base(r.URL.Path)]
		if holds == nil {
			http.NotFound(w, r)
			return
		}
		status := http.StatusOK
		if len(queues) == 0 || slices.ContainsFunc(queues, func(q Prober) bool { return q == nil || !holds(q) }) {
			status = http.StatusServiceUnavailable
		}
		w.Header().Set("Cache-Control", "no-store")
		http.Error(w, http.StatusText(status), status)
	})
}
