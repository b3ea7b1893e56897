package e2e

import (
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/testtier"
)

// freeSubnet returns the prefix of a /24 in which this machine has no address. A killed test may
// have left its bridge behind.
func freeSubnet(t testing.TB, base string) string {
	taken, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for i := range 250 {
		subnet := fmt.Sprintf("%s.%d", base, (os.Getpid()+i)%250)
		if !slices.ContainsFunc(taken, func(a net.Addr) bool { return strings.HasPrefix(a.String(), subnet+".") }) {
			return subnet
		}
	}
	t.Fatalf("this machine has addresses in all of %s.0.0/16", base)
	return ""
}

// Two real VMs on a network reach each other. The host reaches them directly and through a forwarded
// port. Killing the daemon disturbs none of that, and deleting the VMs removes all links.
func TestNetworkConnectsVMsAndHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	if os.Geteuid() != 0 {
		t.Skip("only root can make taps and bridges")
	}
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	subnet := freeSubnet(t, "10.214")
	bridge := "bb" + subnet
	c.Must("network", "create", "lan", subnet+".0/24", "--bridge", bridge)
	if out := c.Must("node", "get", "n1"); strings.Contains(out, "can't attach VMs") {
		t.Skip("no taps and bridges can be made here: " + out)
	}
	port := freePort(t)
	c.Must(create("a", "--network", "lan")...)
	c.Must(create("b", "--network", "default", "--network", "lan", "-p", fmt.Sprintf("127.0.0.1:%d:7", port), "--cmdline", "blixard.tick=1s blixard.dial="+subnet+".2:7")...)
	reached := func() int { return strings.Count(c.Run("logs", "--no-saved", "b").out, "reached "+subnet+".2:7") }
	c.Eventually(bootTimeout, "b reaches a", func() error {
		if reached() == 0 {
			return fmt.Errorf("it says %s", tailOf(c.Run("logs", "--no-saved", "b").out, 500))
		}
		return nil
	})
	for _, address := range []string{subnet + ".2:7", subnet + ".3:7", fmt.Sprintf("127.0.0.1:%d", port)} {
		if err := checkEcho(address); err != nil {
			t.Errorf("%s: %v", address, err)
		}
	}
	if out := c.Must("vm", "get", "b"); !strings.Contains(out, subnet+".3 on network lan") || !strings.Contains(out, fmt.Sprintf("host port 127.0.0.1:%d is forwarded to guest port 7", port)) {
		t.Errorf("vm get says\n%s", out)
	}
	if out := c.Must("network", "get", "lan"); !strings.Contains(out, subnet+".3 b") || !strings.Contains(out, "2 of 253 addresses") {
		t.Errorf("network get says\n%s", out)
	}
	if r := c.Run("network", "delete", "lan"); r.code == 0 || !strings.Contains(r.err, "lan is in use by 2 interfaces") {
		t.Errorf("network delete: %v", r)
	}
	// The address of b is in use.
	if r := c.Run(create("d", "--network", "lan,"+subnet+".3")...); r.code == 0 || !strings.Contains(r.err, "used by the VM b") {
		t.Errorf("an address that b has: %v", r)
	}

	n := c.Node(1)
	own := links.New("", n.Identity())
	var mine []string
	for index, name := range []string{"a", "b"} {
		vm, _ := c.VM(name)
		mine = append(mine, own.Tap(vm.GetUid(), index))
	}
	mine = append(mine, bridge)
	there := linkNames(t)
	for _, name := range mine {
		if !there[name] {
			t.Errorf("there is no %s", name)
		}
	}
	n.Kill()
	if err := checkEcho(subnet + ".2:7"); err != nil {
		t.Errorf("without a daemon: %v", err)
	}
	n.Start().Await()
	c.AwaitReady()
	more := reached()
	c.Eventually(30*time.Second, "b reaches a, with another daemon", func() error {
		if reached() <= more {
			return fmt.Errorf("%d times", more)
		}
		return nil
	})
	// A restart keeps the address.
	c.Must("--timeout", "120s", "vm", "restart", "a")
	c.Eventually(bootTimeout, "a is back", func() error { return checkEcho(subnet + ".2:7") })
	c.Must("vm", "delete", "-y", "a", "b")
	c.Must("network", "delete", "lan")
	if err := checkNoVMFiles(n); err != nil {
		t.Error(err)
	}
	there = linkNames(t)
	for _, name := range mine {
		if there[name] {
			t.Errorf("%s is left", name)
		}
	}
}

func linkNames(t *testing.T) map[string]bool {
	t.Helper()
	all, err := net.Interfaces()
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, i := range all {
		names[i.Name] = true
	}
	return names
}

func freePort(t *testing.T) int {
	t.Helper()
	address := freeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	n, err := strconv.Atoi(port)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// checkEcho checks that the echo server of the test guest responds.
func checkEcho(address string) error {
	c, err := net.DialTimeout("tcp4", address, 3*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := c.Write([]byte("hello")); err != nil {
		return err
	}
	b := make([]byte, 5)
	if _, err := io.ReadFull(c, b); err != nil || string(b) != "hello" {
		return fmt.Errorf("heard %q: %w", b, err)
	}
	return nil
}
