// Has clients send commands, transactions and scripts through all nodes at once, and porcupine look for an order in
// which all of it can have happened one after the other.
//
//	collections [-evicts] WORKLOAD,... SECONDS DIRECTORY NODE...
//
// The workloads are a hash, a list, a set and a sorted set, either `small` or `large`, and `tags`: several keys of one
// hash tag. With -evicts the clients keep the nodes full, and any key may turn into a miss. NODE is the host:port of a
// Redis listener. A history that has no such order is drawn in the directory.
//
// After SECONDS it closes its output. Once its input ends too, it expects healthy nodes, and compares their large keys.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	clients = 8
	// Each round has new keys or members, so that histories stay short.
	round = time.Second
	// A history ends with a read this long after its round, so that it must outlast further faults.
	afterwards = 10 * time.Second
	// A request without a reply by then has an unknown outcome.
	patience = 2 * time.Second
	// How long porcupine may search. It takes milliseconds if there is an order.
	search = time.Minute
	// How long to wait for what should come at once.
	guard = 2 * time.Minute
)

var (
	began  = time.Now()
	evicts = flag.Bool("evicts", false, "keep the nodes full, and allow misses")
)

func (c *client) record(g group, o operation) porcupine.Operation {
	call := time.Since(began)
	o = c.operate(g, o)
	return porcupine.Operation{ClientId: c.number, Input: o, Call: int64(call), Return: int64(time.Since(began))}
}

// Works on the groups of a round until it is over. Returns a history for each.
func (c *client) work(groups []group, ends time.Time) [][]porcupine.Operation {
	histories := make([][]porcupine.Operation, len(groups))
	c.moveOn()
	for time.Now().Before(ends) {
		place := rand.Intn(len(groups))
		one := c.record(groups[place], groups[place].anyOperation())
		if one.Input.(operation).outcome == unknown {
			// Each such operation doubles the search, so the client sits out the rest of the round.
			one.Return, ends = 1<<62, began
		}
		histories[place] = append(histories[place], one)
	}
	return histories
}

// Has all clients work for a round. Returns a history for each group.
func play(users []client, crowder *client, groups []group) [][]porcupine.Operation {
	ends := time.Now().Add(round)
	var all sync.WaitGroup
	var lock sync.Mutex
	histories := make([][]porcupine.Operation, len(groups))
	for i := range users {
		all.Add(1)
		go func() {
			defer all.Done()
			own := users[i].work(groups, ends)
			lock.Lock()
			defer lock.Unlock()
			for place := range groups {
				histories[place] = append(histories[place], own[place]...)
			}
		}()
	}
	if *evicts {
		crowder.crowd(groups, ends)
	}
	all.Wait()
	return histories
}

// Ends a history with a read of everything, and looks for its order.
func check(g group, history []porcupine.Operation, nodes []string, directory string) {
	reader := client{number: clients, nodes: nodes, turn: g.round}
	defer reader.moveOn()
	until(fmt.Sprintf("%s of round %d can be read", g.name, g.round), func() bool {
		history = append(history, reader.record(g, g.readAll()))
		return history[len(history)-1].Input.(operation).outcome == answered
	})
	history = slices.DeleteFunc(history, func(one porcupine.Operation) bool { return one.Input.(operation).outcome == refused })
	result, info := porcupine.CheckOperationsVerbose(model, history, search)
	if result == porcupine.Ok {
		return
	}
	path := filepath.Join(directory, fmt.Sprintf("collections-round-%d-%s.html", g.round, g.name))
	if err := porcupine.VisualizePath(model, info, path); err != nil {
		log.Fatal(err)
	}
	log.Fatalf("FAILED: the search for an order ended as %s. The history is drawn in %s", result, path)
}

// What the clients achieved. A run in which they achieved too little proves nothing.
type tally struct {
	successful map[string]int // by command, or by the way of several; it has all that were tried
	outcomes   map[outcome]int
	evictions  int // of counters while they were in use
}

func (t *tally) add(g group, history []porcupine.Operation) {
	starts := 0
	for _, one := range history {
		o := one.Input.(operation)
		label := string(o.way)
		if o.way == bare {
			label = o.commands[0].name
		}
		if slices.ContainsFunc(g.keys, func(k key) bool { return k.ballast > 0 }) {
			label = "large " + label
		}
		t.outcomes[o.outcome]++
		if t.successful[label] += 0; o.outcome == answered {
			t.successful[label]++
		}
		for i, reply := range o.replies {
			if c := o.commands[i]; c.key == counter && (c.name == "INCR" && reply == "1" || c.name == "EVAL" && reply[:2] == "1 ") {
				starts++
			}
		}
	}
	t.evictions += max(starts-1, 0)
}

// What has not happened yet, if anything.
func (t *tally) lacking() string {
	for label, count := range t.successful {
		if count == 0 {
			return fmt.Sprintf("No %s was successful.", label)
		}
	}
	if *evicts && t.evictions == 0 {
		return "No key was evicted while it was in use."
	}
	return ""
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	seconds, err := strconv.Atoi(flag.Arg(1))
	if err != nil {
		log.Fatal(err)
	}
	directory, nodes := flag.Arg(2), flag.Args()[3:]
	groups := func(round int) (all []group) {
		for _, workload := range strings.Split(flag.Arg(0), ",") {
			all = append(all, groupsOf(workload, round)...)
		}
		return all
	}
	var large []key
	for _, g := range groups(0) {
		large = append(large, slices.DeleteFunc(g.keys, func(k key) bool { return k.ballast == 0 })...)
	}
	filler, users := client{nodes: nodes}, make([]client, clients)
	for number := range users {
		users[number] = client{number: number, nodes: nodes, turn: number}
	}
	for _, k := range large {
		until(k.name+" is filled", func() bool { return filler.fill(k) })
	}

	done := tally{successful: map[string]int{}, outcomes: map[outcome]int{}}
	var checks sync.WaitGroup
	healthy := make(chan struct{})
	ends := time.Now().Add(time.Duration(seconds) * time.Second)
	// A short run goes on until its rare operations have succeeded too.
	for number := 1; time.Now().Before(ends) || done.lacking() != "" && time.Since(ends) < guard; number++ {
		for _, k := range large {
			// A key that cannot be filled again now stays small for this round.
			if *evicts && !filler.fill(k) {
				break
			}
		}
		groups := groups(number)
		for place, history := range play(users, &filler, groups) {
			done.add(groups[place], history)
			checks.Add(1)
			go func() {
				defer checks.Done()
				select {
				case <-time.After(afterwards):
				case <-healthy:
				}
				check(groups[place], history, nodes, directory)
			}()
		}
	}
	os.Stdout.Close()
	io.Copy(io.Discard, os.Stdin)
	// Before the last reads, which could repair what differs.
	for i := 0; !*evicts && i < len(large); i++ {
		compareNodes(nodes, large[i])
	}
	close(healthy)
	checks.Wait()
	log.Printf("%v in %v, with %d evictions; successful: %v", done.outcomes, time.Since(began), done.evictions, done.successful)
	if lacking := done.lacking(); lacking != "" {
		log.Fatal(lacking)
	}
}
