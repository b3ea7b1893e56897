package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

// leaseCluster is three machines with the default settings, and a client that uses their floating address.
// All its VMs run on one host, the writer. The VM db is PostgreSQL with two copies, and web is a compose service without data.
type leaseCluster struct {
	*database
	vms []string
	// bootsWeb keeps web from starting from a template.
	bootsWeb bool
	// isMeasuring keeps the client of db from connecting again, because its attempts would delay a recovery.
	isMeasuring atomic.Bool
}

const (
	databaseVM = "db"
	webVM      = "web"

	// probeInterval is the time between two attempts of a client to reach a VM.
	probeInterval = 50 * time.Millisecond
	// refusalPause follows a refusal by PostgreSQL, which forks for each one, and would have less CPU for its recovery.
	refusalPause = 250 * time.Millisecond
	// probeDialTimeout is shorter than the second after which the kernel would repeat a lost SYN.
	probeDialTimeout = 250 * time.Millisecond
)

var imageOfVM = map[string]string{databaseVM: "postgres:17", webVM: "nginx"}

// startLeaseCluster starts the machines, and db if it is among vms. The first call of gather starts web.
func startLeaseCluster(t testing.TB, vms ...string) *leaseCluster {
	var images []string
	for _, name := range vms {
		images = append(images, imageOfVM[name])
	}
	c := &leaseCluster{database: startMachines(t, &logv1.Settings{}, images...), vms: vms}
	c.requireFreezers()
	c.Must("address", "create", floatingAddresses[0])

	c.writer = c.Node(2)
	c.mirror = c.Node(3)
	if c.has(databaseVM) {
		c.runPostgres()
		c.inBackground(c.commitFromClient)
	}
	return c
}

func (c *leaseCluster) has(vm string) bool { return slices.Contains(c.vms, vm) }

// inBackground runs a function until the test ends.
func (c *Cluster) inBackground(run func(context.Context)) {
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	running.Go(func() { run(c.t.Context()) })
}

// awaitCalm waits until all hosts are ready, and db has two in-sync copies.
func (c *leaseCluster) awaitCalm() {
	c.t.Helper()
	if c.has(databaseVM) {
		c.awaitRest()
		return
	}
	c.AwaitReady()
}

// gather gives the writer the floating address and web, so that its loss hits everything at once.
func (c *leaseCluster) gather() {
	c.t.Helper()
	c.awaitCalm()
	hasWebElsewhere := c.has(webVM) && c.statusOf(webVM).GetNode() != c.writer.Name
	if !hasWebElsewhere && c.awaitHolder(floatingAddresses[0]) == c.writer {
		return
	}

	if hasWebElsewhere && c.statusOf(webVM) != nil {
		c.Must("rm", "-f", webVM)
	}

	// The third host goes first, so that the mirror's copies have no place to go.
	others := []*Node{c.third, c.mirror}
	for _, n := range others {
		c.Must("--no-wait", "node", "drain", "--yes", n.Name)
	}
	c.awaitHolder(floatingAddresses[0], others...)
	if hasWebElsewhere {
		c.runWeb()
	}
	for _, n := range slices.Backward(others) {
		c.Must("node", "uncordon", n.Name)
	}
	c.awaitCalm()
}

func (c *leaseCluster) runWeb() {
	c.t.Helper()
	keys := `image: nginx, ports: ["80:80"], restart: always`
	if c.bootsWeb {
		keys += `, x-blixard: {template: "off"}`
	}
	dir := c.t.TempDir() + "/site"
	putFile(c.t, dir+"/compose.yaml", "services: {web: {"+keys+"}}\n")
	c.Must("deploy", dir)

	if !c.bootsWeb {
		c.restartFromTemplate(webVM)
	}
	c.awaitAnswer(webVM)
}

// electOneOf causes elections until one of some nodes leads, and returns that node.
func (c *leaseCluster) electOneOf(nodes ...*Node) *Node {
	c.t.Helper()
	c.poll("the election of another leader", func() error {
		leader := c.Leader()
		if slices.Contains(nodes, leader) {
			return nil
		}

		// A leader that stops in good order would always choose the same successor.
		leader.Signal(syscall.SIGSTOP)
		c.withoutNode(leader).Leader()
		leader.Signal(syscall.SIGCONT)
		c.AwaitReady()
		return fmt.Errorf("%s was the leader", leader.Name)
	})
	return c.Leader()
}

// statusOf returns the status of a VM, or nil if the VM does not exist.
func (c *leaseCluster) statusOf(name string) (status *blixardv1.VMStatus) {
	c.t.Helper()
	client := c.dial()
	defer client.Close()
	c.poll("the list of VMs", func() error {
		list, err := client.API.VM.ListVMs(testContext(c.t), &blixardv1.ListVMsRequest{})
		for _, vm := range list.GetVms() {
			if vm.Name == name {
				status = vm.Status
			}
		}
		return err
	})
	return status
}

// dialFloating connects from the client to a published port.
func (c *leaseCluster) dialFloating(port string) (net.Conn, error) {
	return c.client.Dial("tcp", nil, net.JoinHostPort(floatingAddresses[0], port), probeDialTimeout)
}

func (c *leaseCluster) dialDatabase() (*postgresConn, error) {
	conn, err := c.dialFloating("5432")
	if err != nil {
		return nil, err
	}
	return logInToPostgres(conn, 8*time.Second)
}

func (c *leaseCluster) commitFromClient(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if c.isMeasuring.Load() {
			continue
		}
		if conn, err := c.dialDatabase(); err == nil {
			c.commitUntilError(ctx, conn)
		}
	}
}

// ask makes one request on a new connection: a commit for db, and a page for web.
func (c *leaseCluster) ask(vm string) error {
	if vm == databaseVM {
		conn, err := c.dialDatabase()
		if err != nil {
			return err
		}
		defer conn.Close()
		return c.commitRow(conn)
	}

	conn, err := c.dialFloating("80")
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(8 * time.Second))
	if _, err := io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n"); err != nil {
		return err
	}
	answer, err := io.ReadAll(conn)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(string(answer), "HTTP/1.1 200") {
		return fmt.Errorf("the answer is %q", answer)
	}
	return nil
}

// firstAnswer asks a VM until it answers, and returns the time of the answer. Any goroutine may call it.
func (c *leaseCluster) firstAnswer(vm string) (time.Time, error) {
	for start := time.Now(); ; time.Sleep(probeInterval) {
		err := c.ask(vm)
		if err == nil {
			return time.Now(), nil
		}
		if time.Since(start) > bootTimeout || c.t.Context().Err() != nil {
			return time.Time{}, fmt.Errorf("%s does not answer at the floating address: %w", vm, err)
		}
		if errors.Is(err, errPostgres) {
			time.Sleep(refusalPause)
		}
	}
}

func (c *leaseCluster) awaitAnswer(vm string) {
	c.t.Helper()
	if _, err := c.firstAnswer(vm); err != nil {
		c.t.Fatal(err)
	}
}

// instance is a VM's hypervisor on one host.
type instance struct {
	name string
	host *Node
	// shim is the state of the shim when the instance was found.
	shim shim.State
}

// instancesOn returns the instances of some VMs, which must all run on one host.
func (c *Cluster) instancesOn(host *Node, vms ...string) (all []instance) {
	c.t.Helper()
	for _, name := range vms {
		vm, _ := c.VM(name)
		state, ok := host.RunningVMs()[vm.GetUid()]
		if !ok {
			c.t.Fatalf("%s does not run on %s", name, host.Name)
		}
		all = append(all, instance{name: name, host: host, shim: state})
	}
	return all
}

// suspension asks the shim, and ends the test if the instance has ended.
func (i instance) suspension() shim.Suspension {
	i.host.t.Helper()
	state := i.host.RunningVMs()[i.shim.Instance.UID]
	if state.VM != i.shim.VM {
		i.host.t.Fatalf("THE INSTANCE OF %s ON %s HAS ENDED", i.name, i.host.Name)
	}
	return state.Suspension
}

// awaitSuspended waits until an instance is suspended, or until it is not.
func (i instance) awaitSuspended(want bool) (suspension shim.Suspension) {
	i.host.t.Helper()
	eventually(i.host.t, bootTimeout, fmt.Sprintf("%s is suspended: %t", i.name, want), func() error {
		suspension = i.suspension()
		if isSuspended := suspension.Since != 0; isSuspended != want {
			return errors.New("the shim reports the opposite")
		}
		return nil
	})
	return suspension
}

// eventsSince returns the cluster's events from a time on, oldest first.
func (c *Cluster) eventsSince(since time.Time) (events []*blixardv1.Event) {
	c.t.Helper()
	client := c.dial()
	defer client.Close()
	c.Eventually(time.Minute, "the events", func() error {
		list, err := client.API.Event.ListEvents(testContext(c.t), &blixardv1.ListEventsRequest{})
		events = list.GetEvents()
		return err
	})
	return slices.DeleteFunc(events, func(e *blixardv1.Event) bool { return e.Time.AsTime().Before(since) })
}

// firstEvent returns the first event of a type, or nil.
func firstEvent(events []*blixardv1.Event, kind vocab.EventType) *blixardv1.Event {
	for _, event := range events {
		if event.Type == string(kind) {
			return event
		}
	}
	return nil
}

// timeline lists events with their seconds after a start.
func timeline(events []*blixardv1.Event, start time.Time) string {
	var text strings.Builder
	for _, e := range events {
		fmt.Fprintf(&text, "\n%7.2f s  %s %s %s: %s", e.Time.AsTime().Sub(start).Seconds(), e.Type, e.Node, e.Vm, e.Message)
	}
	return text.String()
}

// wallTime converts a time of a shim, which is on CLOCK_BOOTTIME.
func wallTime(bootNs uint64) time.Time { return time.Now().Add(time.Duration(bootNs) - sinceBoot()) }

// longOutage returns the length of an outage, or BLIXARD_OUTAGE if that is shorter.
func longOutage(length time.Duration) time.Duration {
	if text := os.Getenv("BLIXARD_OUTAGE"); text != "" {
		return min(length, orPanic(time.ParseDuration(text)))
	}
	return length
}

// loadAverage returns the load of the last minute, which belongs beside each measured time.
func loadAverage() string { return strings.Fields(string(orPanic(os.ReadFile("/proc/loadavg"))))[0] }
