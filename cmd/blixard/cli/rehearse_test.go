package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestRehearseNamesTheDisksThatStartEmpty(t *testing.T) {
	c := newCopyCluster(t, 3)
	c.want("node cordon n2 n3")
	c.want("vm create cache --kernel sha256:" + c.AnnounceKernel().Digest + " --network none --disk name=scratch,size=8 --on-host-loss replace")
	c.want("node uncordon n2 n3")

	c.want("cluster rehearse --lose n1", `^1 VM would run elsewhere .*: cache \(.* these disks start empty: scratch\)$`)
}

func TestRehearseShowsEachOutcome(t *testing.T) {
	c := newCopyCluster(t, 3)
	create := "vm create --kernel sha256:" + c.AnnounceKernel().Digest + " --network none "
	c.want("node cordon n2 n3")
	c.want(create + "big --memory 3g")
	c.want(create + "mail --memory 128m --disk name=root,size=8")
	c.want(create + "web --memory 128m")
	c.want("volume create data --size 16 --node n1")
	c.want("node uncordon n2 n3")
	c.want(create + "db --memory 128m --disk name=root,size=8 --copies 2")
	c.want(create + "other --memory 2g")
	c.want(create + "third --memory 2g")
	c.want("node label n1 zone=a")
	c.want("node label n2 zone=b")
	c.want("node label n3 zone=b")

	n1 := []string{
		`^1 VM would run elsewhere after about 19 s and a boot$`, `^1 VM would be down until n1 returns: mail \(no other host has a copy of the disks\)$`,
		`^1 VM would find no host: big \(needs 3 GiB; the largest suitable host, n., has \d+ MiB free\)$`, `would be unavailable: data\.$`,
		`^Hosts that can.t freeze VMs kill them .*: n1\. `, `^The other machines would keep working, unless n2 or n3 failed too\.$`,
	}
	c.want("cluster rehearse --lose n1", n1...)
	c.want("cluster rehearse --lose zone=a", n1...)
	c.want("cluster rehearse --lose n1 -o name", `\Abig\nmail\n\z`)
	c.want("cluster rehearse --lose n1 -o json", `"outcome": +"LOSS_OUTCOME_NO_HOST"`, `"survives": +false`)
	c.want("cluster rehearse --lose n2 -o wide", `^n2 +db +n2 +restarts +n3 +19 s`, `continue with fewer copies: db/root`)
	c.want("cluster rehearse --lose n2,n3", `^2 VMs would be killed on the remaining hosts within 15 s: big, web`, `^Too few servers would remain`)
	c.match(c.run(failure.ExitPartial, &trigger{}, "cluster rehearse --lose any"), append(n1, `^If n1 is lost:$`, `not survive 3 of 3 losses`)...)
	c.match(c.run(failure.ExitPartial, &trigger{}, "cluster rehearse --lose zone=any"), `^If zone=b is lost:$`)

	// On a busy machine, the status first has an earlier result.
	const current = "the loss of n1 or n2 or n3 would leave up to 2 VMs down"
	for end := time.Now().Add(time.Minute); !strings.Contains(c.want("cluster status"), current) && time.Now().Before(end); {
		time.Sleep(100 * time.Millisecond)
	}
	c.want("cluster status", `^Rehearsal.*: `+current)

	c.match(c.want("node drain n3 --dry-run"), `^the copy of db/root on n3 is replaced by one on n1$`)
	c.want("node drain n2 --dry-run", `^the copy of db/root on n2 is replaced by one on n1$`)
	c.want("node drain n2 n3 --dry-run", `^the copy of db/root on n3 stays`)

	c.want("vm update mail --on-host-loss wait")
	c.want("vm update big --on-host-loss wait")
	c.want("vm update other --on-host-loss wait")
	c.want("vm update third --on-host-loss wait")
	c.want("cluster rehearse --lose any", `\AAll VMs would run again after the loss of any one of n1, n2, n3, except those with on_host_loss wait: big, mail, `)

	c.run(failure.ExitNotFound, &trigger{}, "cluster rehearse --lose n9")
	c.run(failure.ExitNotFound, &trigger{}, "cluster rehearse --lose zone=c")
	c.run(failure.ExitNotFound, &trigger{}, "cluster rehearse --lose rack=any")
	c.run(failure.ExitUsage, &trigger{}, "cluster rehearse")
	c.run(failure.ExitUsage, &trigger{}, "cluster rehearse --lose any,n1")
}

func TestStatusCountsAbsentServers(t *testing.T) {
	c := newCopyCluster(t, 5)
	c.want("cluster status", "survives the loss of 2")
	c.silence(4)
	c.want("cluster status", "!survives the loss", "of which 4 respond", `n5 does not respond, so only 1 more may fail\.`)
	c.silence(3)
	c.want("cluster status", "!survives the loss", "n4 and n5 do not respond, so the next loss of a server stops the cluster")
	c.match(c.run(failure.ExitPartial, &trigger{}, "cluster rehearse --lose any"), "not survive 3 of 3 losses", `stay away: n4, n5\.`)
}

func TestStaleListsWarnOfOldRows(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.want(c.createVM(""))
	c.want("ps --stale", "^These rows may be old")
	c.want("vm list --stale", "^These rows may be old")
	c.want("ps --stale -q", "!may be old")
	c.want("ps", "!may be old")
}

func TestUpdateToKillWarnsOfSlowerFailover(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.want(c.createVM(""))
	c.want("vm update db --on-lease-end kill", "^Warning: db now has a lease of at least 15 s")
	c.want("vm update db --priority 1", "!now has a lease")
}
