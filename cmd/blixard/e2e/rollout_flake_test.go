package e2e

import (
	"bufio"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestRolloutOfFlakeReplicasOrphansDisks(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(replicas int, microvm string) string {
		return c.projectFlake(fmt.Sprintf(`blixard = { project = "shop"; vms.db.replicas = %d; };`, replicas)+guestLine("db", "booted", writableVolume+microvm),
			"boots=no", "marks=yes")
	}
	c.mustPrint([]string{"db-1 has booted on n1. db-2 has booted on n1."}, "deploy", "-y", flake(2, ""))
	c.mustPrint([]string{"2 replicas, one at a time"}, "deploy", "-y", flake(2, "mem = 128;"))
	c.Must("project", "rollback", "shop")
	c.mustPrint([]string{"db changed replicas 2 → 1 delete 1; its disks are orphaned"}, "deploy", "-y", flake(1, ""))
	c.Must("project", "delete", "--volumes", "-y", "shop")
	if left := c.Must("disk", "list", "--orphaned"); !strings.Contains(left, "db-2") || strings.Contains(left, "db-1") {
		t.Errorf("the orphaned disks:\n%s", left)
	}
}

// A client writes records to the database of a flake, at a floating address. The database's host loses its power.
func TestRolloutOfFlakeSurvivesPowerCut(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	d := startMachines(t, &logv1.Settings{})
	c := restartWithNix(t, d.overlay)
	c.Must("address", "create", floatingAddresses[0])

	flake := c.recordsFlake(t, "")
	c.mustPrint([]string{"db would not survive the loss of its host"}, "deploy", flake, "--copies", "1", "--dry-run")
	c.mustPrint([]string{"db survives the loss of a host"}, "deploy", "-y", flake)

	ask := func(want, format string, args ...any) error {
		conn, err := d.client.Dial("tcp", nil, floatingAddresses[0]+":8000", time.Second)
		if err != nil {
			return err
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
		fmt.Fprintf(conn, format+"\n", args...)
		if got, err := bufio.NewReader(conn).ReadString('\n'); got != want+"\n" {
			return fmt.Errorf("the answer is %q, want %q (%v)", got, want, err)
		}
		return nil
	}
	confirmed := 0
	last := time.Now()
	silence := time.Duration(0)
	put := func() error {
		err := ask("ok", "put %d record%[1]d", confirmed)
		if err == nil {
			confirmed = confirmed + 1
			silence = time.Since(last)
			last = time.Now()
		}
		return err
	}
	for confirmed < 50 {
		c.Eventually(bootTimeout, "a record is confirmed", put)
	}
	c.awaitOutput("can take over with all its data", "vm", "explain", "db")
	lost := c.HostOf("db")
	stopped := make(chan struct{})
	go func() {
		for put() == nil {
		}
		close(stopped)
	}()
	d.cutPower(lost)
	<-stopped
	c.Eventually(bootTimeout, "the database answers again", put)
	for i := range confirmed {
		c.Eventually(20*time.Second, "a confirmed record", func() error { return ask(fmt.Sprint("record", i), "get %d", i) })
	}
	t.Logf("All %d confirmed records are there. Time without service: %.1f s", confirmed, silence.Seconds())

	c.Must("project", "delete", "shop", "-y")
	c.Eventually(time.Minute, "the disk with copies is orphaned", func() error {
		if r := c.Run("disk", "list", "--orphaned"); !regexp.MustCompile(` db +data\.img `).MatchString(r.out) {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// restartWithNix gives each host a store of its own.
func restartWithNix(t *testing.T, hosts *overlay) *nixCluster {
	c := newNixCluster(t)
	c.attach(hosts.Cluster)
	for _, n := range hosts.nodes {
		n.Kill()
		c.addNix(n)
		n.Start().Await()
	}
	c.AwaitReady()
	return c
}

// recordsFlake returns a flake whose VM db stores records at port 8. options are more attributes of blixard.
func (c *nixCluster) recordsFlake(t *testing.T, options string) string {
	const mac = "02:00:00:00:00:07" // the test guest has no DHCP client, so its addresses are fixed
	gateway := netip.MustParseAddr(regexp.MustCompile(`"gateway":\s*"(.*?)"`).FindStringSubmatch(c.Must("network", "get", "default", "-o", "json"))[1])
	return c.projectFlake(fmt.Sprintf(`blixard = { project = "shop"; %s
			vms.db.interfaces = [ { mac = %q; address = "%s"; ports = [ { hostPort = 8000; guestPort = 8; } ]; } ]; };
		nixosConfigurations.db = guest { microvm.volumes = [ { image = "data.img"; size = 64; fsType = "raw"; } ]; };`, options, mac, gateway.Next()),
		append(bootingLines(t), "disk=64",
			fmt.Sprintf(`append="$append blixard.records=data ip=%s::%s:255.255.0.0::cluster0:off ifname=cluster0:%s"`, gateway.Next(), gateway, mac))...)
}
