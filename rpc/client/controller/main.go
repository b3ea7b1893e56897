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
	count, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	token, err := mtls.ParseToken(os.Getenv("BLIXARD_TOKEN"))
	if err != nil {
		log.Fatal("BLIXARD_TOKEN: ", err)
	}
	c := client.Dial(strings.Split(os.Args[1], ","), token.TLS())
	c.FollowServers()
	log.Fatal(keepAlive(context.Background(), c, os.Args[2], count))
}

func keepAlive(ctx context.Context, c *client.Client, app string, count int) error {
	ctx, cancel := context.WithCancelCause(ctx)
	labels := map[string]string{"app": app}
	spec := &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "infinity"}}},
		OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
	}
	cache := client.NewCache()
	go func() {
		cancel(cache.Run(ctx, c, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: labels}))
	}()
	for revision := uint64(0); ; {
		var err error
		if revision, err = cache.Next(ctx, revision); err != nil {
			return context.Cause(ctx)
		}
		alive := 0
		for _, vm := range client.Cached[*blixardv1.VM](cache) {
			if vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
				alive++
			}
		}
		for range count - alive {
			vm, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{NamePrefix: app + "-", Labels: labels, Spec: spec})
			if err != nil {
				return err
			}
			revision = vm.Revision - 1 // wait until the cache has the VM
		}
	}
}
