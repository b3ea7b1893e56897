// Command controller keeps a number of VMs with a label alive: controller SERVER,SERVER APP COUNT
//
// This is an example of a program that uses the API. The directories python and typescript have
// the same program in other languages.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: controller SERVER,SERVER APP COUNT")
	}
	servers := strings.Split(os.Args[1], ",")
	app := os.Args[2]
	count, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	token, err := mtls.ParseToken(os.Getenv("BLIXARD_TOKEN"))
	if err != nil {
		log.Fatal("BLIXARD_TOKEN: ", err)
	}

	c := client.Dial(servers, token.TLS())
	c.FollowServers()
	log.Fatal(keepAlive(context.Background(), c, app, count))
}

// keepAlive creates VMs with the label app whenever fewer than count exist. It returns only with an error.
func keepAlive(ctx context.Context, c *client.Client, app string, count int) error {
	labels := map[string]string{"app": app}
	spec := &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "infinity"}}},
		OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
	}

	// If the watch fails, its error ends ctx, and so the loop below.
	ctx, cancel := context.WithCancelCause(ctx)
	cache := client.NewCache()
	watch := &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: labels}
	go func() { cancel(cache.Run(ctx, c, watch)) }()

	var revision uint64
	for {
		var err error
		revision, err = cache.Next(ctx, revision)
		if err != nil {
			return context.Cause(ctx)
		}

		for range count - countAlive(cache) {
			vm, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{NamePrefix: app + "-", Labels: labels, Spec: spec})
			if err != nil {
				return err
			}
			// The next round waits until the cache has this VM. Otherwise it would create another one.
			revision = vm.Revision - 1
		}
	}
}

// countAlive returns the number of cached VMs that are not being deleted.
func countAlive(cache *client.Cache) int {
	alive := 0
	for _, vm := range client.Cached[*blixardv1.VM](cache) {
		if vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
			alive++
		}
	}
	return alive
}
