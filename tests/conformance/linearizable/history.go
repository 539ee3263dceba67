// Has many clients change and read few keys through all nodes at once, and porcupine look for an order
// in which all of it can have happened one after the other.
//
//	history [-healthy] SECONDS DIRECTORY NODE...
//
// NODE is host:port. A history that has no such order is written to the directory.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	clients = 16
	keys    = 5
	// Each round has new keys, so that histories stay short.
	round = 2 * time.Second
	// Who has no answer by then never gets one.
	patience = 2 * time.Second
	// How long porcupine may search for an order at once. It takes milliseconds if there is one.
	search = 20 * time.Second

	// Values are this far apart, so that a sum still names the write it grew from.
	apart = 1_000_000

	nothing   = 0  // what a key holds that holds no value
	something = -1 // a value of which nobody has been told
)

// What a client asks for. Each value is written once, so it names its write.
type kind string

const (
	read    kind = "read"
	create  kind = "create"
	replace kind = "replace"
	remove  kind = "delete"
	add     kind = "add"
	put     kind = "put" // plain, in one round trip between nodes
)

// What came of it.
type result string

const (
	done    result = "done"
	seen    result = "seen"    // the key was only looked at: by a read, or a condition that was not met
	refused result = "refused" // nothing was done
	unknown result = "unknown" // it may have been done, or may yet be
)

// An operation of a client, from call to end on the monotonic clock.
type operation struct {
	client, key int
	node        string
	call, end   time.Duration
	kind        kind
	match       int64 // the version that is replaced or deleted
	old         int64 // the value that it had
	value       int64 // what is written; what was seen
	sum         int64 // what came of an addition
	came        result
	version     int64 // of what was written or seen
}

func (o operation) String() string {
	text := fmt.Sprintf("%10.3f to %10.3f ms, client %2d at %s: %s", ms(o.call), ms(o.end), o.client, o.node, o.kind)
	if o.match != nothing {
		text += fmt.Sprintf(" version %d", o.match)
	}
	switch {
	case o.came == seen:
		return text + fmt.Sprintf(": seen %d, version %d", o.value, o.version)
	case o.kind == add && o.came == done:
		return text + fmt.Sprintf(": done, now %d, version %d", o.sum, o.version)
	}
	return text + fmt.Sprintf(" %d: %s, version %d", o.value, o.came, o.version)
}

func ms(t time.Duration) float64 { return float64(t) / float64(time.Millisecond) }

// What a key that holds this value holds afterwards, and whether the operation can be done to it.
func (o operation) doneTo(held int64) (int64, bool) {
	switch o.kind {
	case create:
		return o.value, held == nothing
	case replace:
		return o.value, is(held, o.old)
	case remove:
		return nothing, is(held, o.old)
	case add:
		if held == nothing {
			return o.value, true
		}
		return held + 1, true
	case put:
		return o.value, true
	}
	return held, true
}

func is(held, known int64) bool {
	return held == known || known == something && held != nothing
}

// A key is a register. Versions are no part of it: one may change while its value stays.
var register = porcupine.Model{
	Init: func() any { return int64(nothing) },
	Step: func(state, input, _ any) (bool, any) {
		held, o := state.(int64), input.(operation)
		if o.came == seen {
			return is(held, o.value), held
		}
		next, fits := o.doneTo(held)
		switch {
		case o.came == unknown && !fits:
			return true, held
		case o.kind == add && o.came == done:
			return next == o.sum, next
		}
		return fits, next
	},
	DescribeOperation: func(input, _ any) string { return input.(operation).String() },
}

type client struct {
	number int
	http   http.Client
	nodes  []string
	turn   int
	// The version that each key had when this client last heard of it.
	known [keys]int64
}

var (
	began  = time.Now()
	values atomic.Int64

	healthy = flag.Bool("healthy", false, "allow no error and no repeated write, and write plainly more often")
)

// Asks for one thing and says what came of it.
func (c *client) operate(round, key int) operation {
	o := operation{client: c.number, key: key, node: c.nodes[c.turn%len(c.nodes)]}
	o.value = values.Add(1) * apart
	method, query, header, tag := "PUT", "", "If-None-Match", "*"
	switch chance := rand.Intn(100); {
	case chance < 25:
		o.kind, method, header, tag = read, "GET", "X-Cache-Consistency", "LINEARIZABLE"
	case chance < 40:
		o.kind, method, query = add, "POST", fmt.Sprintf("/add?by=1&initial=%d", o.value)
		header, tag = "", ""
	case chance < 45, *healthy && chance >= 80:
		o.kind, header, tag = put, "X-Cache-Consistency", "QUORUM"
	case c.known[key] == nothing:
		o.kind = create
	default:
		o.kind, o.match = replace, c.known[key]
		header, tag = "If-Match", fmt.Sprintf("%q", strconv.FormatInt(o.match, 10))
		if chance < 60 {
			o.kind, method = remove, "DELETE"
		}
	}
	body := ""
	if method == "PUT" {
		body = strconv.FormatInt(o.value, 10)
	}
	url := fmt.Sprintf("http://%s/v1/cache/round-%d-key-%d%s", o.node, round, key, query)
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		log.Fatal(err)
	}
	if header != "" {
		request.Header.Set(header, tag)
	}
	o.call = time.Since(began)
	answer, err := c.http.Do(request)
	var content []byte
	if err == nil {
		content, err = io.ReadAll(answer.Body)
		answer.Body.Close()
	}
	o.end = time.Since(began)
	if err != nil {
		o.came = unknown
		if dial := (*net.OpError)(nil); errors.As(err, &dial) && dial.Op == "dial" {
			o.came = refused
		}
		return o
	}
	o.understand(answer, content)
	return o
}

// Takes over what an answer says.
func (o *operation) understand(answer *http.Response, content []byte) {
	var said struct {
		Value   int64
		Outcome string
		Details struct{ Version int64 }
	}
	if o.kind != read || answer.StatusCode != http.StatusOK {
		if err := json.Unmarshal(content, &said); err != nil {
			log.Fatalf("%v: %s %s", err, answer.Status, content)
		}
	}
	o.version, _ = strconv.ParseInt(answer.Header.Get("X-Cache-Version"), 10, 64)
	switch status := answer.StatusCode; {
	case status == http.StatusOK && o.kind == read:
		o.came = seen
		o.value, _ = strconv.ParseInt(string(content), 10, 64)
	case status == http.StatusNotFound && o.kind == read:
		o.came, o.value = seen, nothing
	case status == http.StatusOK:
		o.came = done
		if o.kind == add {
			o.sum = said.Value
		}
	case status == http.StatusPreconditionFailed:
		o.came, o.version = seen, said.Details.Version
	case status == http.StatusServiceUnavailable:
		o.came = refused
	case status == http.StatusInternalServerError && said.Outcome == "unknown":
		o.came = unknown
	default:
		log.Fatalf("%v: %s %s", o, answer.Status, content)
	}
}

// Works on the keys of a round until it is over.
func (c *client) work(round int, ends time.Time) (history []operation) {
	c.known = [keys]int64{}
	for time.Now().Before(ends) {
		key := rand.Intn(keys)
		o := c.operate(round, key)
		history = append(history, o)
		switch {
		case o.came == refused || o.came == unknown:
			c.turn++
		case o.came == done && o.kind == remove:
			c.known[key] = nothing
		default:
			c.known[key] = o.version
		}
	}
	return history
}

// Finds out which values the versions stood for that clients were told or named.
func resolve(history []operation) {
	valueOf := map[int64]int64{nothing: nothing}
	note := func(version, value int64) {
		// Two nodes that write plainly in the same moment may give both values the same version, if seldom.
		if other, known := valueOf[version]; known && other != value {
			value = something
		}
		valueOf[version] = value
	}
	for _, o := range history {
		switch {
		case o.came == done && o.kind == add:
			note(o.version, o.sum)
		case o.came == done && o.kind != remove, o.came == seen && o.kind == read:
			note(o.version, o.value)
		}
	}
	find := func(version int64) int64 {
		if value, known := valueOf[version]; known {
			return value
		}
		return something
	}
	for i := range history {
		o := &history[i]
		o.old = find(o.match)
		if o.came == seen && o.kind != read {
			o.value = find(o.version)
		}
	}
}

// Looks for an order. Plain writes may take effect more than once before they are answered: here up to so many times.
func order(history []operation, times int) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	var never time.Duration
	for _, o := range history {
		never = max(never, o.end+1)
	}
	var operations []porcupine.Operation
	for _, o := range history {
		if o.came == refused || o.came == unknown && o.kind == read {
			continue
		}
		end := o.end
		if o.came == unknown {
			end = never
		}
		one := porcupine.Operation{ClientId: o.client, Input: o, Call: int64(o.call), Return: int64(end)}
		operations = append(operations, one)
		for time := 1; o.kind == put && time < times; time++ {
			operations = append(operations, one)
		}
	}
	return porcupine.CheckOperationsVerbose(register, operations, search)
}

// Leaves out the plain writes of unknown outcome that nobody saw. A partition makes many, and each doubles the
// search. An order of the rest is one of the whole history, with these at its end.
func withoutUnseen(history []operation) []operation {
	wasSeen := map[int64]bool{}
	for _, o := range history {
		wasSeen[o.sum/apart] = true
		if o.came == seen {
			wasSeen[o.value/apart] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(history), func(o operation) bool {
		return o.kind == put && o.came == unknown && !wasSeen[o.value/apart]
	})
}

// Says what is wrong with the history of a key, if anything is.
func check(history []operation) (string, porcupine.LinearizationInfo) {
	resolve(history)
	var furthest porcupine.LinearizationInfo
	wrong := "no order explains what was answered"
	// Each search takes longer than the one before, and is less often needed.
	for _, operations := range [][]operation{withoutUnseen(history), history} {
		for times := 1; times == 1 || times <= 4 && !*healthy; times++ {
			switch result, info := order(operations, times); result {
			case porcupine.Ok:
				return versions(history), info
			case porcupine.Illegal:
				furthest = info
			default:
				wrong = "no order was found before the search timed out"
			}
		}
	}
	return wrong, furthest
}

// Says which version of a conditional write is not greater than all before it, or is that of another one too.
func versions(history []operation) string {
	writes := map[int64]operation{}
	for _, later := range history {
		if later.came != done || later.kind == put || later.kind == remove {
			continue
		}
		if other, known := writes[later.version]; known {
			return fmt.Sprintf("two writes have the same version:\n%v\n%v", other, later)
		}
		writes[later.version] = later
		for _, earlier := range history {
			if earlier.end < later.call && earlier.version >= later.version {
				return fmt.Sprintf("the version did not grow:\n%v\n%v", earlier, later)
			}
		}
	}
	return ""
}

// Writes down a history, and how far porcupine came with it, and ends.
func report(directory, name, wrong string, history []operation, info porcupine.LinearizationInfo) {
	path := filepath.Join(directory, name)
	var text strings.Builder
	fmt.Fprintln(&text, wrong)
	for _, o := range history {
		fmt.Fprintln(&text, o)
	}
	if err := os.WriteFile(path+".txt", []byte(text.String()), 0o644); err != nil {
		log.Fatal(err)
	}
	if err := porcupine.VisualizePath(register, info, path+".html"); err != nil {
		log.Fatal(err)
	}
	log.Fatalf("FAILED: %s\nThe history of the key is in %s.txt, and drawn in %s.html", wrong, path, path)
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	seconds, err := strconv.Atoi(flag.Arg(0))
	if err != nil {
		log.Fatal(err)
	}
	directory, nodes := flag.Arg(1), flag.Args()[2:]
	users := make([]client, clients)
	for number := range users {
		users[number] = client{number: number, nodes: nodes, http: http.Client{Timeout: patience}}
		users[number].http.Transport = &http.Transport{}
	}
	came, useful, longest := map[result]int{}, map[kind]int{}, time.Duration(0)
	last := time.Since(began)
	for number := 1; time.Since(began) < time.Duration(seconds)*time.Second; number++ {
		ends := time.Now().Add(round)
		var all sync.WaitGroup
		histories := make([][]operation, clients)
		for i := range users {
			all.Add(1)
			go func() {
				defer all.Done()
				users[i].turn = i + number
				histories[i] = users[i].work(number, ends)
			}()
		}
		all.Wait()
		var history []operation
		for _, part := range histories {
			history = append(history, part...)
		}
		sort.Slice(history, func(i, j int) bool { return history[i].end < history[j].end })
		ofKeys := make([][]operation, keys)
		for _, o := range history {
			ofKeys[o.key] = append(ofKeys[o.key], o)
			came[o.came]++
			if *healthy && (o.came == refused || o.came == unknown) {
				log.Fatalf("FAILED: an error without a fault: %v", o)
			}
			if o.came == done || o.came == seen && o.kind == read {
				useful[o.kind]++
			}
			if o.came == done || o.came == seen {
				longest, last = max(longest, o.end-last), o.end
			}
		}
		for key, history := range ofKeys {
			if wrong, info := check(history); wrong != "" {
				report(directory, fmt.Sprintf("round-%d-key-%d", number, key), wrong, history, info)
			}
		}
		last = time.Since(began)
	}
	log.Printf("%v in %v, of them successful %v; at most %v without an answer", came, time.Since(began), useful, longest)
	if len(useful) < len([]kind{read, create, replace, remove, add, put}) {
		log.Fatal("Not every kind of operation was successful.")
	}
}
