// Has clients change and read a hash, a list, a set and a sorted set through all nodes at once, and porcupine
// look for an order in which all of it can have happened one after the other.
//
//	collections SECONDS DIRECTORY NODE...
//
// NODE is the host:port of a Redis listener. A history that has no such order is drawn in the directory.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	clients = 8
	// Each round has new keys, so that histories stay short.
	round = time.Second
	// A request without a reply by then has an unknown outcome.
	patience = 2 * time.Second
	// How long porcupine may search. It takes milliseconds if there is an order.
	search = time.Minute
)

// The commands on each key. The last one reads all of it.
var families = [][]string{
	{"HINCRBY", "HINCRBY", "HDEL", "HGETALL"},
	{"RPUSH", "LPOP", "LPOP", "LRANGE"},
	{"SADD", "SREM", "SMEMBERS"},
	{"ZINCRBY", "ZINCRBY", "ZPOPMIN", "ZRANGE"},
}

var (
	began    = time.Now()
	elements atomic.Int64
)

type outcome string

const (
	answered outcome = "answered"
	refused  outcome = "refused" // nothing was done
	unknown  outcome = "unknown" // it may have been done, or may yet be
)

type operation struct {
	command string
	member  int   // a field or member
	element int64 // what RPUSH adds; each is used once
	outcome outcome
	reply   string // its words, joined by spaces
}

func (o operation) request(key string) string {
	member := name(o.member)
	arguments := map[string]string{
		"HINCRBY": member + " 1", "HDEL": member, "SADD": member, "SREM": member, "ZINCRBY": "1 " + member,
		"RPUSH": fmt.Sprint(o.element), "LRANGE": "0 -1", "ZRANGE": "0 -1 WITHSCORES",
	}
	return fmt.Sprintf("%s %s %s\r\n", o.command, key, arguments[o.command])
}

func name(member int) string { return string(rune('a' + member)) }

// What a key holds: the words of a list, or a number for each member, which is 0 if that is missing.
type contents struct {
	list    string
	numbers [3]int
}

// The members that are there, by name or by score.
func (c contents) members(byScore bool) (members []int) {
	for member, number := range c.numbers {
		if number > 0 {
			members = append(members, member)
		}
	}
	if byScore {
		slices.SortStableFunc(members, func(one, other int) int { return c.numbers[one] - c.numbers[other] })
	}
	return members
}

func (c contents) describe(members []int, withNumbers bool) string {
	var words []string
	for _, member := range members {
		words = append(words, name(member))
		if withNumbers {
			words = append(words, strconv.Itoa(c.numbers[member]))
		}
	}
	return strings.Join(words, " ")
}

// The reply that Redis would give, and the contents afterwards.
func (c contents) apply(o operation) (reply string, next contents) {
	number := &c.numbers[o.member]
	switch o.command {
	case "HINCRBY", "ZINCRBY":
		*number++
		reply = strconv.Itoa(*number)
	case "SADD":
		reply, *number = strconv.Itoa(1-*number), 1
	case "HDEL", "SREM":
		reply, *number = strconv.Itoa(min(*number, 1)), 0
	case "ZPOPMIN":
		if members := c.members(true); len(members) > 0 {
			reply = c.describe(members[:1], true)
			c.numbers[members[0]] = 0
		}
	case "HGETALL", "SMEMBERS", "ZRANGE":
		reply = c.describe(c.members(o.command == "ZRANGE"), o.command != "SMEMBERS")
	case "RPUSH":
		c.list = strings.TrimSpace(fmt.Sprint(c.list, " ", o.element))
		reply = strconv.Itoa(len(strings.Fields(c.list)))
	case "LPOP":
		reply, c.list, _ = strings.Cut(c.list, " ")
	case "LRANGE":
		reply = c.list
	}
	return reply, c
}

var model = porcupine.Model{
	Init: func() any { return contents{} },
	Step: func(state, input, _ any) (bool, any) {
		o := input.(operation)
		reply, next := state.(contents).apply(o)
		return o.outcome == unknown || reply == o.reply, next
	},
	DescribeOperation: func(input, _ any) string { return fmt.Sprintf("%+v", input) },
}

type client struct {
	number     int
	nodes      []string
	turn       int
	connection net.Conn
	replies    *bufio.Reader
}

// Reads a reply as its words. No value contains a line break.
func (c *client) read() ([]string, error) {
	line, err := c.replies.ReadString('\n')
	if err != nil {
		return nil, err
	}
	line = strings.TrimSpace(line)
	count, _ := strconv.Atoi(line[1:])
	switch line[0] {
	case '$':
		if count < 0 {
			return nil, nil
		}
		line, err = c.replies.ReadString('\n')
		return strings.Fields(line), err
	case '*':
		var words []string
		for ; count > 0 && err == nil; count-- {
			var more []string
			more, err = c.read()
			words = append(words, more...)
		}
		return words, err
	}
	return []string{strings.TrimPrefix(line, ":")}, nil
}

// Sends requests one at a time. Returns the reply to the last, or the first error reply.
func (c *client) exchange(requests ...string) (words []string, result outcome) {
	if c.connection == nil {
		connection, err := net.DialTimeout("tcp", c.nodes[c.turn%len(c.nodes)], patience)
		if err != nil {
			return nil, refused
		}
		c.connection, c.replies = connection, bufio.NewReader(connection)
	}
	for _, request := range requests {
		c.connection.SetDeadline(time.Now().Add(patience))
		fmt.Fprint(c.connection, request)
		var err error
		if words, err = c.read(); err != nil {
			return nil, unknown
		}
		switch code, _, _ := strings.Cut(strings.Join(words, " "), " "); {
		case code == "-UNKNOWN":
			return nil, unknown
		case code == "-NOREPLICAS" || code == "-TRYAGAIN" || code == "-LOADING":
			return nil, refused
		case strings.HasPrefix(code, "-"):
			log.Fatalf("%q: %s", request, words)
		}
	}
	return words, answered
}

func (c *client) moveOn() {
	if c.connection != nil {
		c.connection.Close()
	}
	c.connection = nil
	c.turn++
}

func (c *client) operate(key string, family []string) operation {
	command := family[rand.Intn(len(family))]
	o := operation{command: command, member: rand.Intn(len(contents{}.numbers)), element: elements.Add(1)}
	requests := []string{o.request(key)}
	isRead := command == family[len(family)-1]
	if isRead {
		// A read after WATCH is linearizable.
		requests = []string{"UNWATCH\r\n", "WATCH " + key + "\r\n", requests[0]}
	}
	words, result := c.exchange(requests...)
	if result != answered {
		c.moveOn()
	}
	if isRead && result == unknown {
		result = refused
	}
	// The order of fields and of the members of a set is open.
	for i := 0; command == "HGETALL" && i+1 < len(words); i++ {
		words = slices.Replace(words, i, i+2, words[i]+" "+words[i+1])
	}
	if command == "HGETALL" || command == "SMEMBERS" {
		slices.Sort(words)
	}
	o.outcome, o.reply = result, strings.Join(words, " ")
	return o
}

// Works on the keys of a round until it is over. Returns a history for each.
func (c *client) work(round int, ends time.Time) [][]porcupine.Operation {
	histories := make([][]porcupine.Operation, len(families))
	c.moveOn()
	for time.Now().Before(ends) {
		key, call := rand.Intn(len(families)), time.Since(began)
		o := c.operate(fmt.Sprintf("round-%d-key-%d", round, key), families[key])
		one := porcupine.Operation{ClientId: c.number, Input: o, Call: int64(call), Return: int64(time.Since(began))}
		if o.outcome == unknown {
			// Each such operation doubles the search, so the client sits out the rest of the round.
			one.Return, ends = 1<<62, began
		}
		if o.outcome != refused {
			histories[key] = append(histories[key], one)
		}
	}
	return histories
}

func check(history []porcupine.Operation, path string) {
	result, info := porcupine.CheckOperationsVerbose(model, history, search)
	if result == porcupine.Ok {
		return
	}
	if err := porcupine.VisualizePath(model, info, path); err != nil {
		log.Fatal(err)
	}
	log.Fatalf("FAILED: the search for an order ended as %s. The history is drawn in %s", result, path)
}

func main() {
	log.SetFlags(0)
	seconds, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	users := make([]client, clients)
	for number := range users {
		users[number] = client{number: number, nodes: os.Args[3:], turn: number}
	}
	successful, unknowns := map[string]int{}, 0
	for number := 1; time.Since(began) < time.Duration(seconds)*time.Second; number++ {
		ends := time.Now().Add(round)
		var all sync.WaitGroup
		histories := make([][][]porcupine.Operation, clients)
		for i := range users {
			all.Add(1)
			go func() {
				defer all.Done()
				histories[i] = users[i].work(number, ends)
			}()
		}
		all.Wait()
		for key := range families {
			var history []porcupine.Operation
			for _, ofClient := range histories {
				history = append(history, ofClient[key]...)
			}
			for _, one := range history {
				if o := one.Input.(operation); o.outcome == answered {
					successful[o.command]++
				} else {
					unknowns++
				}
			}
			check(history, filepath.Join(os.Args[2], fmt.Sprintf("collections-round-%d-key-%d.html", number, key)))
		}
	}
	log.Printf("successful %v, and %d unknown, in %v", successful, unknowns, time.Since(began))
	for _, command := range slices.Concat(families...) {
		if successful[command] == 0 {
			log.Fatalf("No %s was successful.", command)
		}
	}
}
