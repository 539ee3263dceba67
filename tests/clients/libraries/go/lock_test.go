package libraries

import (
	"context"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

type scriptCounter struct {
	rueidis.Client
	scripts *atomic.Int64
}

func (c scriptCounter) Do(ctx context.Context, command rueidis.Completed) rueidis.RedisResult {
	if strings.HasPrefix(command.Commands()[0], "EVAL") {
		c.scripts.Add(1)
	}
	return c.Client.Do(ctx, command)
}

// rueidislock renews a lock at each invalidation of its key.
func TestHeldLockRestsUntilItIsLost(t *testing.T) {
	var scripts atomic.Int64
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   rueidis.ClientOption{InitAddress: []string{os.Getenv("REDIS")}},
		KeyMajority:    1,
		KeyValidity:    10 * time.Minute,
		TryNextAfter:   time.Minute,
		NoLoopTracking: true,
		ClientBuilder: func(option rueidis.ClientOption) (rueidis.Client, error) {
			client, err := rueidis.NewClient(option)
			return scriptCounter{client, &scripts}, err
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer locker.Close()
	held, release, err := locker.WithContext(context.Background(), "job")
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	scripts.Store(0)
	select {
	case <-held.Done():
		t.Fatal("the lock was lost")
	case <-time.After(2 * time.Second):
	}
	t.Log("renewals:", scripts.Load())
	// Each replica may report the write late.
	if scripts.Load() > 6 {
		t.Error("the lock keeps being renewed")
	}
	if deleted, err := connect(t).Del(context.Background(), "rueidislock:0:job").Result(); deleted != 1 {
		t.Fatal(deleted, err)
	}
	select {
	case <-held.Done():
	case <-time.After(time.Minute):
		t.Fatal("the holder was not told")
	}
}
