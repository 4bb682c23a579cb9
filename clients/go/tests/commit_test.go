package tests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgoutbox.invalid/outbox/v2"
)

const joinedCommit = "CLOSE outbox_seal; COMMIT; BEGIN"

// startProxy returns a URL that leads to the test's database. When losesAnswer is true for what a client sends,
// the server still gets that, but the client hears nothing more.
func startProxy(t *testing.T, losesAnswer func(sent []byte) bool) string {
	address, err := url.Parse(databaseURL)
	check(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { check(t, listener.Close()) })
	go func(target string) {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if server, err := net.Dial("tcp", target); err == nil {
				go forward(client, server, losesAnswer)
			}
		}
	}(address.Host)
	address.Host = listener.Addr().String()
	return address.String()
}

type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(p []byte) (int, error) { return w(p) }

func forward(client, server net.Conn, losesAnswer func([]byte) bool) {
	var isDeaf atomic.Bool
	pipe := func(from net.Conn, to writerFunc) {
		_, _ = io.Copy(to, from)
		_, _ = client.Close(), server.Close()
	}
	go pipe(server, func(answer []byte) (int, error) {
		if isDeaf.Load() {
			return len(answer), nil
		}
		return client.Write(answer)
	})
	pipe(client, func(sent []byte) (int, error) {
		if losesAnswer(sent) {
			isDeaf.Store(true)
		}
		return server.Write(sent)
	})
}

// losingFirst loses the answer to the first request with this text.
func losingFirst(text string) func([]byte) bool {
	var isLost atomic.Bool
	return func(sent []byte) bool { return bytes.Contains(sent, []byte(text)) && !isLost.Swap(true) }
}

func checkUnknownCommit(t *testing.T, name, lost string, messages int) {
	t.Parallel()
	f, c := newFixture(t), open(t, name, startProxy(t, losingFirst(lost)))
	var calls atomic.Int32
	f.put(numbered(messages)...)
	options := f.options(outbox.Options{Concurrency: 1, Timeout: 2 * time.Second})
	stop := f.start(c.newQueue(f.name, options, func(ctx context.Context, tx transaction, e event) error {
		calls.Add(1)
		return f.write(ctx, tx, fmt.Sprint(e.AggregateID, "/", e.Attempt))
	}))
	eventually(t, "the outcome is logged as unknown", func() bool {
		return slices.ContainsFunc(f.loggedErrors(), func(err error) bool { return errors.Is(err, outbox.ErrCommitUnknown) })
	})
	f.awaitEmpty()
	stop()
	equal(t, "calls", int(calls.Load()), messages)
	equal(t, "effects", f.effects(), strings.Join(numbered(messages), "/1 ")+"/1")
}

func TestADeadlineDuringACommitThatSucceedsRepeatsNothing(t *testing.T) {
	for _, name := range drivers {
		t.Run(name, func(t *testing.T) { checkUnknownCommit(t, name, "CLOSE outbox_seal", 1) })
	}
}

func TestALostAnswerToAJoinedCommitCostsTheNextMessageNothing(t *testing.T) {
	for _, name := range []string{"pgx", "stdlib"} {
		t.Run(name, func(t *testing.T) { checkUnknownCommit(t, name, joinedCommit, 200) })
	}
}

func TestAFailedCommitCostsOnlyItsOwnMessageAnAttempt(t *testing.T) {
	forEach(t, allClients, func(t *testing.T, f *fixture, c client) {
		names := numbered(120)
		fails := func(name string) bool { return strings.HasSuffix(name, "7") }
		f.put(names...)
		f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, e event) error {
			if fails(e.AggregateID) && e.Attempt == 1 {
				return tx.exec(ctx, "INSERT INTO deferred SELECT pg_backend_pid() FROM generate_series(1, 2)")
			}
			return f.write(ctx, tx, fmt.Sprint(e.AggregateID, "/", e.Attempt))
		}))
		f.awaitEmpty()
		var want []string
		for _, name := range names {
			want = append(want, name+map[bool]string{false: "/1", true: "/2"}[fails(name)])
		}
		equal(t, "effects", f.effects(), strings.Join(want, " "))
	})
}

func TestAFailedBeginLeavesTheJoinedCommitStanding(t *testing.T) {
	for _, name := range []string{"pgx", "stdlib"} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			// Another worker takes the next message, just before its begin arrives.
			var once sync.Once
			var taken atomic.Int64
			c := open(t, name, startProxy(t, func(sent []byte) bool {
				if bytes.Contains(sent, []byte(joinedCommit)) {
					once.Do(func() {
						tag, _ := admin.Exec(context.Background(),
							"DELETE FROM outbox.queued_message WHERE strpos($1, event_id::text) > 0",
							string(sent[bytes.Index(sent, []byte(joinedCommit)):len(sent)-1]))
						taken.Store(tag.RowsAffected())
					})
				}
				return false
			}))
			f.put(numbered(200)...)
			f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, e event) error {
				return f.write(ctx, tx, e.AggregateID)
			}))
			f.awaitEmpty()
			equal(t, "taken messages", taken.Load(), 1)
			equal(t, "effects", len(strings.Fields(f.effects())), 199)
			equal(t, "logged errors", len(f.loggedErrors()), 0)
		})
	}
}
