// Go's rate limiters, each used as several instances of an application would.
package libraries

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"
	"github.com/ulule/limiter/v3"
	limiterredis "github.com/ulule/limiter/v3/drivers/store/redis"
)

const limit = 20

func connect(t *testing.T) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS")})
	t.Cleanup(func() { client.Close() })
	return client
}

// Asks from five goroutines at once, and expects exactly the limit to be admitted.
func useUp(t *testing.T, allow func() (bool, error)) {
	var admitted atomic.Int32
	var group sync.WaitGroup
	for range 5 {
		group.Add(1)
		go func() {
			defer group.Done()
			for range limit / 2 {
				if allowed, err := allow(); err != nil {
					t.Error(err)
				} else if allowed {
					admitted.Add(1)
				}
			}
		}()
	}
	group.Wait()
	if admitted.Load() != limit {
		t.Fatalf("admitted %d, expected %d", admitted.Load(), limit)
	}
}

func TestUluleLimiter(t *testing.T) {
	store, err := limiterredis.NewStore(connect(t))
	if err != nil {
		t.Fatal(err)
	}
	rate := limiter.New(store, limiter.Rate{Period: time.Hour, Limit: limit})
	allow := func() (bool, error) {
		state, err := rate.Get(context.Background(), "ulule")
		return !state.Reached, err
	}
	useUp(t, allow)
	if state, err := rate.Peek(context.Background(), "ulule"); err != nil || state.Remaining != 0 {
		t.Fatal(state, err)
	}
	if _, err := rate.Reset(context.Background(), "ulule"); err != nil {
		t.Fatal(err)
	}
	useUp(t, allow)
}

func TestRedisRate(t *testing.T) {
	rate := redis_rate.NewLimiter(connect(t))
	allow := func() (bool, error) {
		result, err := rate.Allow(context.Background(), "gcra", redis_rate.PerHour(limit))
		return err == nil && result.Allowed == 1, err
	}
	useUp(t, allow)
	result, err := rate.AllowAtMost(context.Background(), "gcra", redis_rate.PerHour(limit), 5)
	if err != nil || result.Allowed != 0 || result.RetryAfter <= 0 || result.RetryAfter > time.Hour/limit {
		t.Fatal(result, err)
	}
	if err := rate.Reset(context.Background(), "gcra"); err != nil {
		t.Fatal(err)
	}
	useUp(t, allow)
}
