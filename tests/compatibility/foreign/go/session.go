// Holds a session with go-zookeeper, and prints the changes of its state until the standard input ends.
//
// Usage: session TIMEOUT SERVER...
package main

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/samuel/go-zookeeper/zk"
)

// inOrder is go-zookeeper's own host provider, except that the servers are not shuffled.
type inOrder struct {
	servers       []string
	current, last int
}

func (hosts *inOrder) Init([]string) error { return nil }
func (hosts *inOrder) Len() int            { return len(hosts.servers) }
func (hosts *inOrder) Connected()          { hosts.last = hosts.current }

func (hosts *inOrder) Next() (server string, retryStart bool) {
	hosts.current = (hosts.current + 1) % len(hosts.servers)
	retryStart = hosts.current == hosts.last
	if hosts.last == -1 {
		hosts.last = 0
	}
	return hosts.servers[hosts.current], retryStart
}

func report(event zk.Event) {
	switch event.State {
	case zk.StateHasSession:
		fmt.Println("session", event.Server)
	case zk.StateDisconnected:
		fmt.Println("disconnected", event.Server)
	case zk.StateExpired:
		fmt.Println("expired", event.Server)
	}
}

func main() {
	timeout, err := time.ParseDuration(os.Args[1])
	if err != nil {
		panic(err)
	}
	hosts := &inOrder{os.Args[2:], -1, -1}
	conn, _, err := zk.Connect(hosts.servers, timeout, zk.WithHostProvider(hosts), zk.WithEventCallback(report))
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	io.Copy(io.Discard, os.Stdin)
}
