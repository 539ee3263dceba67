// Takes and releases locks as examples/recipes.py does, through all nodes at once: no lock ever has two
// holders, and the token of each holder is greater than all before it.
//
//	locks http|redis SECONDS NODE...
//
// NODE is host:port. With redis the nodes are a redis-server and its replica, to compare with.
package main

import (
	"fmt"
	"io"
	"log"
	"math/rand"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	users = 32
	names = 64
	// One lock in so many is held long enough for a node to fail meanwhile.
	longOnceIn = 300
	long       = 2 * time.Second
	patience   = 2 * time.Second
)

// What a lock protects.
type guarded struct {
	holders atomic.Int64
	token   atomic.Int64
}

type locker interface {
	// Returns the token, or 0 if someone else has the lock.
	claim(name string) int64
	release(name string, token int64)
}

type user struct {
	number int64
	nodes  []string
	http   http.Client
}

// Returns the answer of a node that has one. When a node is gone or cannot serve now, the next one gets the
// same request.
func (u *user) ask(method, name, body, condition, tag string) (int, int64, string) {
	for {
		request, err := http.NewRequest(method, "http://"+u.nodes[0]+"/v1/cache/"+name, strings.NewReader(body))
		if err != nil {
			log.Fatal(err)
		}
		request.Header.Set(condition, tag)
		answer, err := u.http.Do(request)
		if err == nil {
			var content []byte
			content, err = io.ReadAll(answer.Body)
			answer.Body.Close()
			if err == nil && answer.StatusCode != http.StatusServiceUnavailable && answer.StatusCode != http.StatusInternalServerError {
				version, _ := strconv.ParseInt(answer.Header.Get("X-Cache-Version"), 10, 64)
				return answer.StatusCode, version, string(content)
			}
		}
		u.nodes = append(u.nodes[1:], u.nodes[0])
	}
}

// Returns the version of what a lock holds if that is this user, else 0.
func (u *user) find(name string) int64 {
	status, version, holder := u.ask("GET", name, "", "X-Cache-Consistency", "LINEARIZABLE")
	if status == http.StatusOK && holder == fmt.Sprint(u.number) {
		return version
	}
	return 0
}

func (u *user) claim(name string) int64 {
	status, token, answer := u.ask("PUT", name, fmt.Sprint(u.number), "If-None-Match", "*")
	switch status {
	case http.StatusOK:
		return token
	case http.StatusPreconditionFailed:
		// It is ours all the same if an attempt was carried out of which we had no answer.
		return u.find(name)
	}
	log.Fatalf("%d %s", status, answer)
	return 0
}

func (u *user) release(name string, token int64) {
	for token != 0 {
		status, _, answer := u.ask("DELETE", name, "", "If-Match", fmt.Sprintf(`"%d"`, token))
		switch status {
		case http.StatusOK:
			return
		case http.StatusPreconditionFailed:
			// Its version may have changed, or it was released by an attempt of which we had no answer.
			token = u.find(name)
		default:
			log.Fatalf("%d %s", status, answer)
		}
	}
}

func main() {
	log.SetFlags(0)
	protocol, servers := os.Args[1], os.Args[3:]
	seconds, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	began, locks := time.Now(), [names]guarded{}
	var taken, refused, shared, backwards atomic.Int64
	var all sync.WaitGroup
	for number := range int64(users) {
		all.Add(1)
		go func() {
			defer all.Done()
			turn := int(number) % len(servers)
			nodes := slices.Concat(servers[turn:], servers[:turn])
			var u locker = &user{number: number, nodes: nodes, http: http.Client{Timeout: patience, Transport: &http.Transport{}}}
			if protocol == "redis" {
				u = &redisUser{number: number, nodes: nodes}
			}
			for time.Since(began) < time.Duration(seconds)*time.Second {
				chosen := rand.Intn(names)
				name, lock := fmt.Sprintf("lock-%d", chosen), &locks[chosen]
				token := u.claim(name)
				if token == 0 {
					refused.Add(1)
					continue
				}
				if lock.holders.Add(1) > 1 {
					shared.Add(1)
				}
				if lock.token.Swap(token) >= token {
					backwards.Add(1)
				}
				if taken.Add(1)%longOnceIn == 0 {
					time.Sleep(long)
				}
				lock.holders.Add(-1)
				u.release(name, token)
			}
		}()
	}
	all.Wait()
	log.Printf("%d locks taken and released, %d refused; %d had a second holder, %d tokens did not grow",
		taken.Load(), refused.Load(), shared.Load(), backwards.Load())
	if shared.Load()+backwards.Load() > 0 {
		log.Fatal("FAILED: the locks did not hold")
	}
	if taken.Load() == 0 || refused.Load() == 0 {
		log.Fatal("No lock was contended.")
	}
}
