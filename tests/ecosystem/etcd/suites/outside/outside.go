// Package outside gives an upstream test an empty server that runs outside of the test's process.
//
// It connects to the address in SERVER_PROVIDER, and sends a line with the number of members and the interval of progress
// notifications. The provider responds with a line of URLs, and keeps those members running until the connection closes.
package outside

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"strings"
	"time"
)

// Test is the part of testing.TB that both upstream frameworks offer.
type Test interface {
	Fatal(...any)
	Cleanup(func())
}

// Start returns the URL of each member. A progress interval of zero selects the server's default.
func Start(t Test, members int, progressInterval time.Duration) []string {
	provider, err := net.Dial("tcp", os.Getenv("SERVER_PROVIDER"))
	if err != nil {
		t.Fatal("cannot reach SERVER_PROVIDER: ", err)
	}
	t.Cleanup(func() { provider.Close() })
	if _, err := fmt.Fprintf(provider, "%d %dms\n", members, progressInterval.Milliseconds()); err != nil {
		t.Fatal("cannot ask for a server: ", err)
	}
	urls, err := bufio.NewReader(provider).ReadString('\n')
	if err != nil {
		t.Fatal("the provider has started no server: ", err)
	}
	return strings.Split(strings.TrimSpace(urls), ",")
}
