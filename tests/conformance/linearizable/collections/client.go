package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Runs the commands in ARGV, each of which follows the number of its words.
const commandsScript = `local replies, at = {}, 1
	while ARGV[at] do
		replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
		at = at + ARGV[at] + 1
	end
	return replies`

// A word, or an array.
type reply struct {
	word  string
	items []reply
}

func (r reply) words() (words []string) {
	if r.word != "" {
		return []string{r.word}
	}
	for _, item := range r.items {
		words = append(words, item.words()...)
	}
	return words
}

func (r reply) outcome() outcome {
	switch has := func(code string) bool { return strings.Contains(r.word, code) }; {
	case !strings.HasPrefix(r.word, "-") || r.word == noSuchKey:
		return answered
	case has("UNKNOWN"):
		return unknown
	case has("NOREPLICAS") || has("TRYAGAIN") || has("LOADING"):
		return refused
	}
	log.Fatalf("FAILED: a request got %s", r.word)
	return unknown
}

type client struct {
	number     int
	nodes      []string
	turn       int
	connection net.Conn
	replies    *bufio.Reader
}

// No value is empty or contains a line break.
func (c *client) read() (r reply, err error) {
	line, err := c.replies.ReadString('\n')
	if err != nil {
		return r, err
	}
	line = strings.TrimSpace(line)
	count, _ := strconv.Atoi(line[1:])
	switch {
	case line == "$-1" || line == "*-1":
		r.word = null
	case line[0] == '$':
		line, err = c.replies.ReadString('\n')
		r.word = strings.TrimSpace(line)
	case line[0] == '*':
		r.items = make([]reply, count)
		for i := 0; i < count && err == nil; i++ {
			r.items[i], err = c.read()
		}
	default:
		r.word = strings.TrimPrefix(line, ":")
	}
	return r, err
}

// Sends a pipeline. Its outcome is that of the first request that failed.
func (c *client) exchange(requests ...[]string) (replies []reply, result outcome) {
	defer func() {
		if result != answered {
			c.moveOn()
		}
	}()
	if c.connection == nil {
		connection, err := net.DialTimeout("tcp", c.nodes[c.turn%len(c.nodes)], patience)
		if err != nil {
			return nil, refused
		}
		c.connection, c.replies = connection, bufio.NewReader(connection)
	}
	var sent []byte
	for _, request := range requests {
		sent = fmt.Appendf(sent, "*%d\r\n", len(request))
		for _, word := range request {
			sent = fmt.Appendf(sent, "$%d\r\n%s\r\n", len(word), word)
		}
	}
	c.connection.SetDeadline(time.Now().Add(patience))
	c.connection.Write(sent)
	for range requests {
		r, err := c.read()
		if err != nil {
			return nil, unknown
		}
		if result = r.outcome(); result != answered {
			return nil, result
		}
		replies = append(replies, r)
	}
	return replies, answered
}

func (c *client) moveOn() {
	if c.connection != nil {
		c.connection.Close()
	}
	c.connection = nil
	c.turn++
}

// Returns a reply for each command.
func (c *client) transact(commands []command) ([]reply, outcome) {
	requests := [][]string{{"MULTI"}}
	for _, one := range commands {
		requests = append(requests, one.words)
	}
	replies, result := c.exchange(append(requests, []string{"EXEC"})...)
	if result != answered {
		return nil, result
	}
	exec := replies[len(requests)]
	if exec.word == null {
		return nil, refused
	}
	result = exec.items[0].outcome()
	if slices.ContainsFunc(exec.items, func(r reply) bool { return r.outcome() != result }) {
		log.Fatalf("FAILED: the commands of %.40q have different outcomes: %q", requests, exec.words())
	}
	if result != answered {
		c.moveOn()
	}
	return exec.items, result
}

func (c *client) evaluate(g group, o operation) ([]reply, outcome) {
	var keys, arguments []string
	for _, one := range o.commands {
		for _, place := range []int{one.key, one.other} {
			if !slices.Contains(keys, g.keys[place].name) {
				keys = append(keys, g.keys[place].name)
			}
		}
		arguments = append(append(arguments, strconv.Itoa(len(one.words))), one.words...)
	}
	if o.way == derived {
		keys = keys[:1]
	}
	replies, result := c.exchange(slices.Concat([]string{"EVAL", commandsScript, strconv.Itoa(len(keys))}, keys, arguments))
	if result != answered {
		return nil, result
	}
	return replies[0].items, answered
}

func (c *client) send(g group, o *operation) ([]reply, outcome) {
	first := o.commands[0]
	switch {
	case o.way == script || o.way == derived:
		return c.evaluate(g, *o)
	case o.way == multi:
		return c.transact(o.commands)
	case o.way == watching:
		replies, result := c.exchange([]string{"WATCH", g.keys[counter].name}, []string{"GET", g.keys[counter].name})
		if result != answered {
			return nil, refused
		}
		o.watched = replies[1].word
		return c.transact(o.commands)
	case g.onlyReads(*o):
		// A read after WATCH is linearizable.
		replies, result := c.exchange([]string{"WATCH", g.keys[first.key].name}, first.words, []string{"UNWATCH"})
		if result != answered {
			return nil, result
		}
		return replies[1:2], answered
	}
	return c.exchange(first.words)
}

// Returns the operation with what came of it.
func (c *client) operate(g group, o operation) operation {
	var replies []reply
	if replies, o.outcome = c.send(g, &o); o.outcome == unknown && g.onlyReads(o) {
		o.outcome = refused
	}
	for i := 0; o.outcome == answered && i < len(o.commands); i++ {
		o.replies = append(o.replies, g.normal(o.commands[i], replies[i].words()))
	}
	return o
}
