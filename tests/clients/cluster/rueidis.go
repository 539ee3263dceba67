package main

import (
	"errors"
	"net"
	"reflect"
	"time"
	"unsafe"

	"github.com/redis/rueidis"
)

// rueidis has no public way to refresh now.
//
//go:linkname refreshNow github.com/redis/rueidis.(*clusterClient)._refresh
func refreshNow(client unsafe.Pointer) error

func values(replies ...rueidis.RedisResult) (all []any, failure error) {
	for _, reply := range replies {
		value, err := reply.ToAny()
		if !rueidis.IsRedisNil(err) {
			failure = errors.Join(failure, err)
		}
		all = append(all, value)
	}
	return
}

func rueidisCommands() (commands, error) {
	options := rueidis.ClientOption{
		InitAddress: seeds, Password: password, TLSConfig: tlsConfig(),
		Dialer: net.Dialer{Timeout: timeout}, ConnWriteTimeout: timeout,
		ClusterOption: rueidis.ClusterOption{ShardsRefreshInterval: refresh},
	}
	if sentinel {
		options.Sentinel = rueidis.SentinelOption{MasterSet: "mymaster", Password: password, TLSConfig: tlsConfig()}
	}
	client, err := rueidis.NewClient(options)
	if err != nil {
		return nil, err
	}
	// By itself, it takes a server without cluster mode for a single node.
	if client.Mode() == rueidis.ClientModeStandalone {
		return nil, errors.New("the server announces no cluster")
	}

	b := client.B()
	do := func(command rueidis.Completed) (any, error) { return values(client.Do(ctx, command)) }
	incr := func(key string) rueidis.Completed { return b.Incr().Key(key).Build() }
	hear := func(subscribe, publish rueidis.Completed) (any, error) {
		subscriber, release := client.Dedicate()
		defer release()
		heard := make(chan string, 1)
		subscriber.SetPubSubHooks(rueidis.PubSubHooks{OnMessage: func(m rueidis.PubSubMessage) { heard <- m.Message }})
		if err := errors.Join(subscriber.Do(ctx, subscribe).Error(), client.Do(ctx, publish).Error()); err != nil {
			return nil, err
		}
		return <-heard, nil
	}
	onShards := func(run func(shard rueidis.Client) error) (failure error) {
		for _, shard := range client.Nodes() {
			failure = errors.Join(failure, run(shard))
		}
		return
	}
	return commands{
		"get":  func(w []string) (any, error) { return do(b.Get().Key(w[0]).Build()) },
		"set":  func(w []string) (any, error) { return do(b.Set().Key(w[0]).Value(w[1]).Build()) },
		"incr": func(w []string) (any, error) { return do(incr(w[0])) },
		"mget": func(w []string) (any, error) {
			found, err := rueidis.MGet(client, ctx, w)
			var all []any
			for _, key := range w {
				message := found[key]
				value, _ := message.ToAny()
				all = append(all, value)
			}
			return all, err
		},
		"del": func(w []string) (_ any, failure error) {
			for _, err := range rueidis.MDel(client, ctx, w) {
				failure = errors.Join(failure, err)
			}
			return
		},
		"pipeline": func(w []string) (any, error) {
			var batch rueidis.Commands
			for _, key := range w {
				batch = append(batch, incr(key))
			}
			return values(client.DoMulti(ctx, batch...)...)
		},
		"multi": func(w []string) (any, error) {
			return values(client.DoMulti(ctx, b.Multi().Build(), incr(w[0]), incr(w[0]), b.Exec().Build())[3])
		},
		"evalsha": func(w []string) (any, error) { return values(rueidis.NewLuaScript(script).Exec(ctx, client, w, nil)) },
		"publish": func(w []string) (any, error) {
			return hear(b.Subscribe().Channel(w[0]).Build(), b.Publish().Channel(w[0]).Message("hello").Build())
		},
		"spublish": func(w []string) (any, error) {
			return hear(b.Ssubscribe().Channel(w[0]).Build(), b.Spublish().Channel(w[0]).Message("hello").Build())
		},
		"listen": func(w []string) (any, error) {
			for _, channel := range w {
				go func() {
					// Receive returns when the subscription ends.
					for range time.Tick(100 * time.Millisecond) {
						_ = client.Receive(ctx, b.Ssubscribe().Channel(channel).Build(), func(m rueidis.PubSubMessage) { messages <- m.Message })
					}
				}()
			}
			return nil, nil
		},
		"heard": takeMessages,
		"scan": func([]string) (any, error) {
			var keys []string
			err := onShards(func(shard rueidis.Client) error {
				scan := rueidis.NewScanner(func(cursor uint64) (rueidis.ScanEntry, error) {
					return shard.Do(ctx, b.Scan().Cursor(cursor).Build()).AsScanEntry()
				})
				for key := range scan.Iter() {
					keys = append(keys, key)
				}
				return scan.Err()
			})
			return keys, err
		},
		"dbsize": func([]string) (any, error) {
			var sum int64
			err := onShards(func(shard rueidis.Client) error {
				size, err := shard.Do(ctx, b.Dbsize().Build()).AsInt64()
				sum += size
				return err
			})
			return sum, err
		},
		"flushall": func([]string) (any, error) {
			return nil, onShards(func(shard rueidis.Client) error { return shard.Do(ctx, b.Flushall().Build()).Error() })
		},
		"cached": func(w []string) (any, error) {
			reply := client.DoCache(ctx, b.Get().Key(w[0]).Cache(), time.Hour)
			value, err := values(reply)
			return append(value, reply.IsCacheHit()), err
		},
		"refresh": func([]string) (any, error) { return nil, refreshNow(reflect.ValueOf(client).UnsafePointer()) },
	}, nil
}
