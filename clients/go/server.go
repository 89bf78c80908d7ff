package lockfence

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// Where a command has its first key, for a cluster's routing.
const (
	keyOfCommand = 1
	keyOfScript  = 3
)

// server is the user's client: one server, the primary that Sentinel names, or a cluster.
type server struct {
	client  redis.UniversalClient
	cluster *redis.ClusterClient // nil unless the client is one
	single  *pool                // nil in a cluster
	reached atomic.Bool          // whether a server with the module has ever answered
}

func newServer(client redis.UniversalClient) (*server, error) {
	switch client := client.(type) {
	case *redis.Client:
		return &server{client: client, single: poolOfClient(client)}, nil
	case *redis.ClusterClient:
		client.OnNewNode(func(node *redis.Client) { poolOfClient(node) })
		return &server{client: client, cluster: client}, nil
	case *redis.Ring:
		return nil, errors.New("lockfence: a *redis.Ring moves keys when a shard fails, so a lock could have two holders")
	}
	return nil, fmt.Errorf("lockfence: the client must be a *redis.Client or a *redis.ClusterClient, not %T", client)
}

// unrepeated is a command that go-redis does not send again when its reply is lost. It still follows a cluster's redirections.
type unrepeated struct{ *redis.Cmd }

func (unrepeated) NoRetry() bool { return true }

// send sends a command once. The command's error is classified.
func (s *server) send(ctx context.Context, firstKey int8, words ...any) *redis.Cmd {
	command := redis.NewCmd(ctx, words...)
	command.SetFirstKeyPos(firstKey)
	command.SetErr(s.failure(ctx, s.client.Process(ctx, unrepeated{command})))
	return command
}

// ask sends a command that is safe to repeat. On TLS go-redis can lend idle connections that the server has closed, so after
// one of them the command goes out again at once: on each other idle connection at most, and then on a new one.
func (s *server) ask(ctx context.Context, command, name string, arguments ...any) *redis.Cmd {
	// Each request gets its own words: a user's hook may change them, as with a key prefix.
	send := func() *redis.Cmd { return s.send(ctx, keyOfCommand, append([]any{command, name}, arguments...)...) }
	first := send()
	if !foundClosed(ctx, first.Err()) {
		return first
	}
	p, err := s.poolOf(ctx, name)
	if err != nil {
		return first
	}
	for range p.client.PoolStats().IdleConns + 1 {
		reply := send()
		if foundClosed(ctx, reply.Err()) {
			continue
		}
		// An earlier request may have run. A later refusal must not hide that, nor its release look like a loss.
		isRefused := errors.Is(reply.Err(), ErrUnavailable) && !mayHaveRun(reply.Err())
		if isRefused || command == "LOCK.RELEASE" && reply.Val() == int64(0) {
			return first
		}
		return reply
	}
	return first
}

func (s *server) failure(ctx context.Context, err error) error {
	if err == nil || s.cluster == nil {
		return classify(err)
	}
	if code, _ := errorReply(err); code == "MOVED" || code == "ASK" {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	// Otherwise go-redis may take a minute to find the successor of a primary that does not answer.
	if err = classify(err); errors.Is(err, ErrUnavailable) && ctx.Err() == nil {
		s.cluster.ReloadState(ctx)
	}
	return err
}

// poolOf returns the pool through which a lock's requests go at present.
func (s *server) poolOf(ctx context.Context, name string) (*pool, error) {
	if s.cluster == nil {
		return s.single, nil
	}
	node, err := s.cluster.MasterForKey(ctx, name)
	if err != nil {
		return nil, s.failure(ctx, err)
	}
	return poolOfClient(node), nil
}

// prepare is poolOf, and on a pool's first use checks the module. An old one must fail the first lock, not the first wait.
func (s *server) prepare(ctx context.Context, name string) (*pool, error) {
	p, err := s.poolOf(ctx, name)
	if err != nil {
		return nil, err
	}
	if !p.prepared.Load() {
		if err := s.checkModule(ctx, name); err != nil {
			return nil, err
		}
		p.replaceUnhooked(ctx)
		p.prepared.Store(true)
	}
	s.reached.Store(true)
	return p, nil
}

// checkModule sends a request that every module refuses. One that knows KEEP complains of its value.
func (s *server) checkModule(ctx context.Context, name string) error {
	err := s.ask(ctx, "LOCK.ACQUIRE", name, "lockfence", defaultTTL.Milliseconds(), "KEEP", 0).Err()
	if _, rest := errorReply(err); strings.HasPrefix(rest, "KEEP ") || strings.HasPrefix(rest, "ttl-ms ") {
		return nil
	}
	return err
}
