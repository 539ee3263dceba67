package main

import (
	"fmt"
	"log"
	"math/rand"
	"slices"
	"strconv"
	"strings"
	"time"
)

var wholeCommands = map[string]struct{ size, add, remove, read string }{
	"hash": {"HLEN", "HSET", "HDEL", "HGETALL"},
	"list": {"LLEN", "RPUSH", "", "LRANGE"},
	"set":  {"SCARD", "SADD", "SREM", "SMEMBERS"},
	"zset": {"ZCARD", "ZADD", "ZREM", "ZRANGE"},
}

// Adds members if the size is as expected, so it can be repeated. Returns the size.
const fillScript = `if redis.call(ARGV[1], KEYS[1]) == tonumber(ARGV[2]) then redis.call(ARGV[3], KEYS[1], unpack(ARGV, 4)) end
	return redis.call(ARGV[1], KEYS[1])`

// Asks every so often until the answer is true.
func until(what string, holds func() bool) {
	for deadline := time.Now().Add(guard); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("FAILED: in vain: %s", what)
		}
	}
}

// Brings a key up to the size of its ballast, and says whether the nodes let it.
func (c *client) fill(k key) bool {
	verbs := wholeCommands[k.kind]
	for size := 0; size < k.ballast; {
		request := []string{"EVAL", fillScript, "1", k.name, verbs.size, strconv.Itoa(size), verbs.add}
		for number := size; number < min(size+500, k.ballast); number++ {
			request = append(request, k.ballastArguments(number)...)
		}
		replies, result := c.exchange(request)
		if result != answered {
			return false
		}
		size, _ = strconv.Atoi(replies[0].word)
	}
	return true
}

// Waits until all nodes return the same contents at ONE, where each owner answers from its own replica. Those must have
// all the ballast.
func compareNodes(nodes []string, k key) {
	read := wholeCommands[k.kind].read
	var words []string
	until("all nodes return the same "+k.name, func() bool {
		for turn := range nodes {
			c := client{nodes: nodes, turn: turn}
			replies, result := c.exchange(append([]string{read, k.name}, strings.Fields(arguments[read])...))
			c.moveOn()
			if result != answered || turn > 0 && !slices.Equal(words, replies[0].words()) {
				return false
			}
			words = replies[0].words()
		}
		return true
	})
	var found, wanted []string
	width := len(k.ballastArguments(0))
	for i := 0; i < len(words); i += width {
		if member := words[i : i+width]; !strings.HasPrefix(member[0], "round-") {
			if k.kind == "zset" {
				slices.Reverse(member)
			}
			found = append(found, strings.Join(member, " "))
		}
	}
	for number := range k.ballast {
		wanted = append(wanted, strings.Join(k.ballastArguments(number), " "))
	}
	if k.kind != "list" {
		slices.Sort(found)
		slices.Sort(wanted)
	}
	if len(found) != len(wanted) {
		log.Fatalf("FAILED: the ballast of %s has %d of its %d members", k.name, len(found), len(wanted))
	}
	for i := range wanted {
		if found[i] != wanted[i] {
			log.Fatalf("FAILED: the ballast of %s has %s in place of %s", k.name, found[i], wanted[i])
		}
	}
}

// Writes bursts of other keys until the round is over, so that some or all keys of a tag are evicted while they are in use.
// They have that tag, so they also raise the floor of its partition.
func (c *client) crowd(groups []group, ends time.Time) {
	for c.moveOn(); time.Now().Before(ends); time.Sleep(round / 8) {
		tag, _, _ := strings.Cut(choose(groups).keys[0].name, "}")
		value := strings.Repeat("v", choose([]int{1, 1, 1, 1, 1, 1, 1, 256 << 10}))
		var burst [][]string
		for range 1 + rand.Intn(150) {
			burst = append(burst, []string{"SET", fmt.Sprintf("%s}other-%d", tag, values.Add(1)), value})
		}
		c.exchange(burst...)
	}
}
