package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/core/network"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// askDuring runs three clients while change runs, and returns the number of their requests, and the errors.
func askDuring(ask func() error, change func()) (count int, failures []error) {
	var mu sync.Mutex
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	defer clients.Wait()
	defer stop()
	for range 3 {
		clients.Go(func() {
			for ctx.Err() == nil {
				err := ask()
				mu.Lock()
				count++
				if err != nil {
					failures = append(failures, fmt.Errorf("%s: %w", time.Now().Format(time.StampMilli), err))
				}
				mu.Unlock()
				if err != nil {
					time.Sleep(200 * time.Millisecond)
				}
			}
		})
	}
	change()
	time.Sleep(2 * time.Second) // a broken connection may be idle until now
	return
}

func (o *overlay) servesDuring(what string, ask func() error, change func()) {
	o.t.Helper()
	start := time.Now()
	count, failures := askDuring(ask, change)
	o.t.Logf("%s: %d of %d requests failed in %v", what, len(failures), count, time.Since(start).Round(time.Second))
	if len(failures) > 0 {
		o.t.Error(errors.Join(failures[:min(len(failures), 10)]...))
	}
}

func isInService(vm *logv1.VM, _ string) bool { return network.InService(vm) }

// A guest can't move live between these hosts, so a drain restarts the replicas.
func TestServiceAnswersThroughStopsWithAndWithoutRoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), "root", "rootless")
	for _, name := range []string{"web-1", "web-2"} {
		o.Must(o.create(name, "--hypervisor", "qemu", "--set", "service=shop/web", "-p", "8080:7")...)
		o.Await(name, bootTimeout, "is in service", isInService)
	}
	first, _ := o.VM("web-1")
	want := []string{first.Attachments[0].ServiceAddress, first.Attachments[0].ServiceAddress6}
	keepsAddresses := func(client string) {
		if got := []string{o.guestReaches(client, "tcp4", "web:7"), o.guestReaches(client, "udp6", "["+want[1]+"]:7")}; !slices.Equal(got, want) {
			t.Errorf("in %s, the name web leads to %v, want %v", client, got, want)
		}
	}
	keepsAddresses("web-2")
	if o.HostOf("web-1") == o.HostOf("web-2") {
		t.Error("both replicas are on one host")
	}
	ask := func() error {
		return errors.Join(echoSlowly(o.client, netnstest.Address(1)+":8080"), echoSlowly(o.client, netnstest.Address(2)+":8080"))
	}
	o.Eventually(time.Minute, "both hosts offer the port", ask)
	restart := func() {
		o.Must("vm", "restart", "web-2")
		o.Await("web-2", bootTimeout, "is in service", isInService)
	}
	o.servesDuring("a restart", ask, restart)

	// The first drain brings both replicas to one host, so the second must restart them in turn.
	for _, what := range []string{"the drain of one replica", "the drain of both replicas"} {
		host := o.HostOf("web-2").Name
		o.servesDuring(what, ask, func() {
			output := o.Must("node", "drain", host, "--dry-run")
			if !strings.Contains(output, "would be stopped, and started on") {
				t.Errorf("the plan announces no restart:\n%s", output)
			}
			t.Log(output, o.Must("node", "drain", "--yes", host, "--timeout", "5m"))
			if !o.hasReplicaInService("web-1", "web-2") {
				t.Error("the drain has restarted both replicas together")
			}
			o.Await("web-1", bootTimeout, "is in service", isInService)
			o.Await("web-2", bootTimeout, "is in service", isInService)
		})
		o.Must("node", "uncordon", host)
	}

	o.servesDuring("a deletion", ask, func() { o.Must("vm", "delete", "web-1") })
	keepsAddresses("web-2")
	if plan := o.Must("node", "drain", o.HostOf("web-2").Name, "--dry-run"); !strings.Contains(plan, "so it is interrupted") {
		t.Errorf("the plan for the only replica announces no interruption:\n%s", plan)
	}
}

func (o *overlay) hasReplicaInService(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		vm, _ := o.VM(name)
		return network.InService(vm)
	})
}

// echoSlowly keeps a connection to an echo server open for a while before it uses it.
func echoSlowly(from *netnstest.Namespace, address string) error {
	conn, err := from.Dial("tcp", nil, address, time.Minute)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	time.Sleep(time.Second)
	_, _ = io.WriteString(conn, "hello") // the read fails too
	_, err = io.ReadFull(conn, make([]byte, 5))
	return err
}
