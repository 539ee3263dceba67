// Stores and reads values through any node of a cluster: go run client.go [http://NODE:8080 ...]
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

const attempts = 5

// Cache may be used by many goroutines at once.
type Cache struct {
	nodes []string
	turn  atomic.Uint32
	http  http.Client
}

// A write that got 500 may have been applied, so a POST, such as an increment, is not sent again after that.
func mayRepeat(method string, status int) bool {
	return status == http.StatusServiceUnavailable || status == http.StatusInternalServerError && method != http.MethodPost
}

// Ask returns the answer. When a node is gone or cannot serve now, the next one gets the same request.
func (c *Cache) Ask(method, path string, body []byte) (*http.Response, error) {
	for attempt := 1; ; attempt++ {
		turn := c.turn.Load()
		request, err := http.NewRequest(method, c.nodes[int(turn)%len(c.nodes)]+path, bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		answer, err := c.http.Do(request)
		if attempt == attempts || err == nil && !mayRepeat(method, answer.StatusCode) {
			return answer, err
		}
		c.turn.CompareAndSwap(turn, turn+1)
		if err == nil {
			answer.Body.Close()
			seconds, _ := strconv.Atoi(answer.Header.Get("Retry-After"))
			time.Sleep(time.Duration(seconds) * time.Second)
		}
	}
}

func main() {
	cache := Cache{nodes: os.Args[1:], http: http.Client{Timeout: 5 * time.Second}}
	if len(cache.nodes) == 0 {
		cache.nodes = []string{"http://localhost:8080"}
	}
	ask := func(method, path, body string) (int, []byte) {
		answer, err := cache.Ask(method, path, []byte(body))
		if err != nil {
			log.Fatal(err)
		}
		defer answer.Body.Close()
		content, err := io.ReadAll(answer.Body)
		if err != nil {
			log.Fatal(err)
		}
		return answer.StatusCode, content
	}
	user := "/v1/cache/" + url.PathEscape("user/42")

	ask("PUT", user+"?ttl=10m", "Ada")
	status, value := ask("GET", user, "")
	fmt.Printf("stored: %d %s\n", status, value)

	ask("DELETE", user, "")
	status, _ = ask("GET", user, "")
	fmt.Printf("deleted: %d\n", status)

	// Many keys in one request: one result for each, in the same order.
	ask("POST", "/v1/cache/batch/put", `{"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60000}]}`)
	_, content := ask("POST", "/v1/cache/batch/get", `{"keys": ["a", "b", "c"]}`)
	var batch struct {
		Results []struct {
			Key   string
			Found bool
			Value []byte // base64 in JSON
		}
	}
	if err := json.Unmarshal(content, &batch); err != nil {
		log.Fatal(err)
	}
	for _, item := range batch.Results {
		if !item.Found {
			item.Value = []byte("missing")
		}
		fmt.Printf("batch: %s %s\n", item.Key, item.Value)
	}

	status, reason := ask("PUT", user+"?ttl=soon", "Ada")
	fmt.Printf("refused: %d %s\n", status, reason)
}
