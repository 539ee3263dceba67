package redsync

import (
	"context"
	"os"
	"testing"

	"github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/go-redsync/redsync/v4/redis/rueidis"
	goredislib "github.com/redis/go-redis/v9"
	rueidislib "github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidiscompat"
)

// Takes the place of the file of this name, which starts redis-servers that know nothing of each other. Here those are
// databases of one cluster.
type testCase struct {
	poolCount int
	pools     []redis.Pool
}

func makeCases(poolCount int) map[string]*testCase {
	node := os.Getenv("REDIS")
	goredisPools, rueidisPools := make([]redis.Pool, poolCount), make([]redis.Pool, poolCount)
	for database := range poolCount {
		goredisPools[database] = goredis.NewPool(goredislib.NewClient(&goredislib.Options{Addr: node, DB: database}))
		client, err := rueidislib.NewClient(rueidislib.ClientOption{
			InitAddress:  []string{node},
			SelectDB:     database + 8,
			DisableCache: true,
		})
		if err != nil {
			panic(err)
		}
		rueidisPools[database] = rueidis.NewPool(rueidiscompat.NewAdapter(client))
	}
	return map[string]*testCase{"goredis": {poolCount, goredisPools}, "rueidis": {poolCount, rueidisPools}}
}

func TestRedsync(t *testing.T) {
	for name, drivers := range makeCases(8) {
		t.Run(name, func(t *testing.T) {
			mutex := New(drivers.pools...).NewMutex("test-redsync")
			if err := mutex.Lock(); err != nil {
				t.Fatal(err)
			}
			assertAcquired(context.Background(), t, drivers.pools, mutex)
		})
	}
}
