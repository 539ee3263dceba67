package main

import (
	"fmt"
	"log"
	"math/rand"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
)

// The commands on each kind of key, with a small value and with a large one. The last reads all that a round has put there.
var (
	smallCommands = map[string][]string{
		"counter": {"INCR", "GET"},
		"string":  {"INCR", "INCR", "GETSET", "SETNX", "DEL", "DEL", "GET"},
		"hash":    {"HINCRBY", "HINCRBY", "HDEL", "HGETALL"},
		"list":    {"RPUSH", "LPOP", "LPOP", "LRANGE"},
		"set":     {"SADD", "SREM", "SMEMBERS"},
		"zset":    {"ZINCRBY", "ZINCRBY", "ZPOPMIN", "ZRANGE"},
	}
	largeCommands = map[string][]string{
		"hash": {"HINCRBY", "HINCRBY", "HDEL", "HMGET"},
		"list": {"LPUSH", "LREM", "LREM", "LRANGE"},
		"set":  {"SADD", "SREM", "SMISMEMBER"},
		"zset": {"ZINCRBY", "ZINCRBY", "ZREM", "ZMSCORE"},
	}
	// For two keys of one kind.
	pairCommands = map[string][]string{
		"string": {"MSET", "MSETNX", "RENAME"},
		"list":   {"LMOVE"},
		"set":    {"SMOVE", "SUNIONSTORE"},
	}
	arguments = map[string]string{
		"HINCRBY": "member 1", "HDEL": "member", "HMGET": "a b c", "SADD": "member", "SREM": "member", "SMISMEMBER": "a b c",
		"ZINCRBY": "1 member", "ZREM": "member", "ZMSCORE": "a b c", "ZRANGE": "0 -1 WITHSCORES",
		"RPUSH": "value", "LPUSH": "member", "LREM": "1 member", "LRANGE": "0 -1", "GETSET": "value", "SETNX": "value",
		"MSET": "value other value", "MSETNX": "value other value", "RENAME": "other",
		"SMOVE": "other member", "SUNIONSTORE": "key other", "LMOVE": "other LEFT RIGHT",
	}
)

// Places in the group of a hash tag.
const (
	counter = iota
	firstString
)

// The second key of this script depends on what the first holds.
const chooseScript = `local count = redis.call('INCR', KEYS[1])
	return {count, redis.call('INCR', string.sub(KEYS[1], 1, -2) .. (1 + count % 2))}`

// How an operation is sent.
type way string

const (
	bare     way = "alone"
	multi    way = "MULTI"
	script   way = "script"
	derived  way = "script with undeclared keys"
	watching way = "WATCH"
)

// A large key outlives the rounds, so that an owner that was away has to catch up with it. It holds ballast, which no
// operation changes for good, and members that are named after their round.
type key struct {
	name, kind string
	ballast    int // members of 100 bytes
}

func (k key) commands() []string {
	if k.ballast > 0 {
		return largeCommands[k.kind]
	}
	return smallCommands[k.kind]
}

func (k key) reader() string { return k.commands()[len(k.commands())-1] }

func ballastName(number int) string { return fmt.Sprintf("ballast-%092d", number) }

// What adds this member of the ballast. Scores are low, so that the members of rounds move among them.
func (k key) ballastArguments(number int) []string {
	switch k.kind {
	case "hash":
		return []string{ballastName(number), strconv.Itoa(number)}
	case "zset":
		return []string{strconv.Itoa(number % 8), ballastName(number)}
	}
	return []string{ballastName(number)}
}

// Keys with one history: a single key, or those of a hash tag.
type group struct {
	name  string
	keys  []key
	round int
}

var (
	kinds = []string{"hash", "list", "set", "zset"}
	// The last is above the value limit.
	largeKeys = []key{
		{"large-hash", "hash", 3000}, {"large-list", "list", 3000}, {"large-set", "set", 2000}, {"large-zset", "zset", 3000},
		{"huge-hash", "hash", 45_000},
	}
	values atomic.Int64
)

func tagged(tag string, round int, collections ...key) group {
	g := group{name: "tag-" + tag, round: round}
	for place, k := range append([]key{{kind: "counter"}, {kind: "string"}, {kind: "string"}}, collections...) {
		if k.name = fmt.Sprintf("{%s}round-%d-key-%d", tag, round, place); k.ballast > 0 {
			k.name = fmt.Sprintf("{%s}key-%d", tag, place)
		}
		g.keys = append(g.keys, k)
	}
	return g
}

func groupsOf(workload string, round int) (groups []group) {
	switch workload {
	case "small":
		for _, kind := range kinds {
			groups = append(groups, group{kind, []key{{name: fmt.Sprintf("round-%d-%s", round, kind), kind: kind}}, round})
		}
	case "large":
		for _, k := range largeKeys {
			groups = append(groups, group{k.name, []key{k}, round})
		}
	case "tags":
		set, list := key{kind: "set"}, key{kind: "list"}
		groups = []group{
			tagged(strconv.Itoa(round), round, set, set, list, list, key{kind: "hash"}),
			tagged("large", round, key{"", "set", 300}, key{"", "set", 300}, key{"", "list", 300}, key{"", "zset", 300}, key{"", "hash", 3000}),
		}
	default:
		log.Fatalf("%s is no workload", workload)
	}
	return groups
}

func (g group) prefix() string { return fmt.Sprintf("round-%d:", g.round) }

func (g group) command(commandName string, place, other int) command {
	k := g.keys[place]
	// Values are far apart, so that a sum still names the write that it grew from.
	c := command{name: commandName, key: place, other: other, value: int(values.Add(1)) * 10_000}
	if slices.Contains(kinds, k.kind) {
		c.member = rand.Intn(members)
	}
	if c.element = strconv.Itoa(c.value); k.ballast > 0 {
		c.element = name(c.member)
	}
	c.words = []string{c.name, k.name}
	for _, word := range strings.Fields(arguments[c.name]) {
		switch word {
		case "key":
			word = k.name
		case "other":
			word = g.keys[other].name
		case "value":
			word = strconv.Itoa(c.value)
		case "member":
			word = g.prefix() + name(c.member)
		case "a", "b", "c":
			word = g.prefix() + word
		}
		c.words = append(c.words, word)
	}
	return c
}

func choose[T any](all []T) T { return all[rand.Intn(len(all))] }

func (g group) anyCommand() command {
	place := rand.Intn(len(g.keys))
	k := g.keys[place]
	for other, partner := range g.keys {
		if other != place && partner.kind == k.kind && rand.Intn(2) == 0 {
			// A union would copy the members of other rounds.
			if chosen := choose(pairCommands[k.kind]); chosen != "SUNIONSTORE" || k.ballast == 0 {
				return g.command(chosen, place, other)
			}
		}
	}
	c := g.command(choose(k.commands()), place, place)
	if c.name == "LRANGE" && k.ballast > 0 {
		// The current round's elements are at the head, and twice as many are removed as added.
		c.words[3] = "63"
	}
	return c
}

// Commands that find a member of the ballast, and write it again.
func (g group) stir(place int) []command {
	k := g.keys[place]
	number := rand.Intn(k.ballast)
	step := func(reply string, words ...string) command {
		return command{name: words[0], words: slices.Insert(words, 1, k.name), key: place, other: place, constant: reply}
	}
	if k.kind == "list" {
		index := strconv.Itoa(number - k.ballast)
		return []command{step(ballastName(number), "LINDEX", index), step("+OK", "LSET", index, ballastName(number))}
	}
	verbs := wholeCommands[k.kind]
	return []command{step("1", verbs.remove, ballastName(number)), step("1", append([]string{verbs.add}, k.ballastArguments(number)...)...)}
}

func (g group) readAll() operation {
	o := operation{way: bare}
	if len(g.keys) > 1 {
		o.way = choose([]way{multi, script})
	}
	for place, k := range g.keys {
		o.commands = append(o.commands, g.command(k.reader(), place, place))
	}
	return o
}

func (g group) onlyReads(o operation) bool {
	return !slices.ContainsFunc(o.commands, func(c command) bool { return c.name != g.keys[c.key].reader() })
}

func (g group) anyOperation() operation {
	ways := []way{bare, bare, bare, multi, script}
	if len(g.keys) > 1 {
		switch rand.Intn(16) {
		case 0:
			return g.readAll()
		case 1:
			words := []string{"EVAL", chooseScript, "1", g.keys[counter].name}
			return operation{way: bare, commands: []command{{name: "EVAL", words: words}}}
		}
		ways = append(ways, multi, derived, watching)
	}
	o := operation{way: choose(ways), commands: []command{g.anyCommand()}}
	if o.way == bare {
		return o
	}
	// Reads of a single key may run at ONE, in a transaction too.
	for len(o.commands) < 2 || g.onlyReads(o) || rand.Intn(3) == 0 {
		o.commands = append(o.commands, g.anyCommand())
	}
	if place := rand.Intn(len(g.keys)); g.keys[place].ballast > 0 && !*evicts {
		o.commands = slices.Insert(o.commands, rand.Intn(len(o.commands)), g.stir(place)...)
	}
	return o
}

// A reply as the model gives it: without what Redis leaves open, and without what is not of this round.
func (g group) normal(c command, words []string) string {
	isLarge := g.keys[c.key].ballast > 0
	var own []string
	for _, word := range words {
		if word, isOwn := strings.CutPrefix(word, g.prefix()); isOwn || !isLarge || c.name != "LRANGE" {
			own = append(own, word)
		}
	}
	switch c.name {
	case "LPUSH":
		return ""
	case "HGETALL":
		for i := 0; i+1 < len(own); i++ {
			own = slices.Replace(own, i, i+2, own[i]+" "+own[i+1])
		}
		fallthrough
	case "SMEMBERS":
		slices.Sort(own)
	}
	return strings.Join(own, " ")
}
