package e2e

import (
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// printedToken runs a command that creates a token.
func (c *Cluster) printedToken(args ...string) *blixardv1.Token {
	c.t.Helper()
	token := &blixardv1.Token{}
	if err := protojson.Unmarshal([]byte(c.Must(append(args, "-o", "json")...)), token); err != nil {
		c.t.Fatal(err)
	}
	return token
}

func TestTokensEndWhileTheClusterIsOff(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1)
	forNode := c.printedToken("node", "invite", "--role", "server", "--ttl", "30s")
	forUser := c.printedToken("user", "invite", "eve", "--role", "admin", "--ttl", "30s")
	forAPI := c.printedToken("token", "create", "ci", "--ttl", "30s")

	server.Kill()
	stranger := c.Add().Start().Await()
	time.Sleep(time.Until(forAPI.ExpireTime.AsTime()))
	server.Start().Await()
	c.Must(server.atSocket("vm", "list")...)

	expired := []string{"expired"}
	laptop(t, "BLIXARD_TOKEN="+forAPI.Secret).Fails(failure.ExitDenied, expired, "vm", "list")
	laptop(t).Fails(failure.ExitDenied, expired, "login", forUser.Secret)
	c.Fails(failure.ExitDenied, expired, stranger.atSocket("cluster", "join", forNode.Secret)...)
}

func TestTokenCreatesNothingThatOutlivesIt(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	parent := c.printedToken("token", "create", "short", "--role", "admin", "--ttl", "10m")
	job := laptop(t, "BLIXARD_TOKEN="+parent.Secret)

	for _, command := range [][]string{{"token", "create", "long"}, {"user", "invite", "eve"}, {"node", "invite"}} {
		child := job.printedToken(append(command, "--ttl", "8000h")...)
		if end := child.ExpireTime.AsTime(); !end.Equal(parent.ExpireTime.AsTime()) {
			t.Errorf("%v: the token ends at %v, and its creator at %v", command, end, parent.ExpireTime.AsTime())
		}
	}
	job.Fails(0, []string{"can't outlive"}, "token", "create", "longer", "--ttl", "8000h")
}
