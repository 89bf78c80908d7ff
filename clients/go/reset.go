package lockfence

import (
	"context"
	"net"
	"reflect"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
)

// resetOnClose sets SO_LINGER to 0. After a normal close the kernel goes on sending, so a request that timed out in a
// partition would run when the partition ends.
func resetOnClose(connection net.Conn) {
	if wrapper, ok := connection.(interface{ NetConn() net.Conn }); ok {
		connection = wrapper.NetConn()
	}
	if tcp, ok := connection.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // fails only on a broken connection, which its next request reports
	}
}

// resetNewConnections is a hook. It covers the connections that a client opens after New.
func resetNewConnections(dial redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		connection, err := dial(ctx, network, address)
		if err == nil {
			resetOnClose(connection)
		}
		return connection, err
	}
}

// resetOlderConnections covers the connections from before the hook. A dial that was under way then adds its connection
// later, so each login looks again until [pool.resetAfterOlderDials] has had the last look.
func (p *pool) resetOlderConnections() {
	if p.resetsAll.Load() {
		return
	}
	connections, ok := connectionsOf(p.client)
	for _, connection := range connections {
		resetOnClose(connection)
	}
	if !ok {
		warn("lockfence: with this go-redis, a write that times out on a connection from before New can still run later; "+
			"call New before the client's first command, and leave MinIdleConns at 0", "version", redis.Version())
		p.resetsAll.Store(true)
	}
}

// resetBeforeLogin is a hook. go-redis begins each login with HELLO, when the connection is already in its pool.
func (p *pool) resetBeforeLogin(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		if _, isMap := command.(*redis.MapStringInterfaceCmd); isMap && command.Name() == "hello" {
			p.resetOlderConnections()
		}
		return next(ctx, command)
	}
}

// resetAfterOlderDials looks once more when the dials from before the hook must have ended.
func (p *pool) resetAfterOlderDials() {
	unlessCollected := weak.Make(p)
	time.AfterFunc(p.client.Options().DialTimeout+time.Second, func() {
		if p := unlessCollected.Value(); p != nil {
			p.resetOlderConnections()
			p.resetsAll.Store(true)
		}
	})
}

// connectionsOf returns a client's connections, idle or busy, or false if this go-redis keeps them elsewhere.
//
// It needs an unexported field. No public method leads to a socket, and replacing the idle connections misses some: a pool
// that refills itself puts new ones before the old.
func connectionsOf(client any) (connections []net.Conn, ok bool) {
	defer func() { _ = recover() }() // reflect panics if a name or a type has changed
	filter := unexportedField(client, "connPool").Elem().MethodByName("Filter")
	// Filter must not panic, because its pool would stay locked.
	shouldClose := filter.Type().In(0)
	if !shouldClose.In(0).Implements(reflect.TypeFor[pooledConnection]()) ||
		shouldClose.NumOut() != 1 || shouldClose.Out(0) != reflect.TypeFor[bool]() {
		return nil, false
	}
	filter.Call([]reflect.Value{reflect.MakeFunc(shouldClose, func(arguments []reflect.Value) []reflect.Value {
		connections = append(connections, arguments[0].Interface().(pooledConnection).GetNetConn())
		return []reflect.Value{reflect.ValueOf(false)}
	})})
	return connections, true
}

type pooledConnection interface{ GetNetConn() net.Conn }

// unexportedField returns a field of a client in a form whose methods can be called. It panics if there is no such field.
func unexportedField(client any, name string) reflect.Value {
	field := reflect.ValueOf(client).Elem().FieldByName(name)
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}
