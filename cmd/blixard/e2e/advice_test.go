package e2e

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests run the advice of joining, logging in, removing and restoring, in the situation that prints it.

func TestJoinBehindFirewallNamesThePort(t *testing.T) {
	ms := newMachines(t, 3)
	n1 := ms[0]
	n2 := ms[1]
	n3 := ms[2]
	joinAll(n1, n2)
	line := n1.invitation()
	for _, c := range []struct {
		at         *lanMachine
		hook, rule string
		words      []string
	}{
		{n3, "input", "tcp dport 7946 drop", []string{"n1 can't connect to this node at " + n3.address, "no answer", "TCP and UDP", "port 7946"}},
		{n3, "input", "ip saddr 192.0.2.2 tcp dport 7946 reject with tcp reset", []string{"n2 can't connect to this node", "refused"}},
		{n3, "output", "tcp dport 7946 drop", []string{"cannot ask " + n1.address, "allow TCP from this machine to port 7946"}},
		{n2, "input", "ip saddr 192.0.2.3 drop", []string{"cannot ask n2 at " + n2.address, "port 7946"}},
	} {
		open := c.at.block(c.hook, c.rule)
		n3.refused(line, c.words...)
		open()
	}
	n3.refused(line+" --advertise 192.0.2.99:7946", "can't connect to this node at 192.0.2.99:7946", "add --advertise")
	if out := n1.Must("node", "list"); strings.Contains(out, "n3") {
		t.Fatalf("a refused machine is a member:\n%s", out)
	}

	open := n3.block("input", "udp dport 7946 drop")
	if r := n3.refused(line, "is a member as n3", "n1 ("+n1.address+")", "allow UDP to port 7946", "repeat the command"); r.out != "" {
		t.Error(r)
	}
	open()
	n3.paste(line)
	if out := n1.Must("node", "get", "n3"); !strings.Contains(out, "Ready") {
		t.Error(out)
	}
}

func TestMachineThatHasTriedBlixardJoins(t *testing.T) {
	ms := newMachines(t, 4)
	first := ms[0]
	ran := ms[1]
	initialized := ms[2]
	keeps := ms[3]
	joinAll(first)
	const create = "blixard vm create web --process -- /bin/sleep 1000"
	first.refused("$(blixard node invite)", "already a member")
	first.follow(first.refused("blixard cluster init", "in a cluster already").next(0))

	// The advice deletes nothing of the cluster in the user's context.
	ran.installFakeHypervisor()
	ran.paste("BLIXARD_ALLOW=nix,process BLIXARD_ALLOW_INPUTS=any " + create + " && blixard volume create data --size 16MiB --node n2 && echo x | blixard secret create password -")
	ran.paste(createGuest + "guest && blixard snapshot create guest")
	ran.paste(`cd $BLIXARD_DATA_DIR/host/volumes && mkdir 9-9 && echo x >9-9/disk && echo '{"version":1,"uid":"9-9","name":"old","format":1}' >9-9/volume.json`)
	ran.paste(first.paste("blixard user invite ann --role admin").out)
	line := first.invitation()
	for _, kind := range []string{"VMs: 2", "snapshots: 1", "volumes: 1", "secrets: 1", "orphaned disks: 1"} {
		ran.follow(ran.refused(line, kind).next(0))
	}
	damaged := mtls.NewToken(mtls.Authority{}, []string{first.address}).String()
	ran.refused("blixard cluster join "+damaged, "does not have the CA")
	ran.paste("blixard context use local && " + create + " && blixard vm delete -y web") // a failed join keeps the cluster and its flags
	ownKey := orPanic(os.ReadFile(filepath.Join(ran.node.DataDir, "secrets.key")))
	if r := ran.paste(line); !strings.Contains(r.err, "no longer has --allow=nix --allow=process --allow-input=any") {
		t.Error(r)
	}
	first.refused(create, "does not allow process VMs")
	ran.paste("blixard node restart")
	first.refused("blixard vm delete -y web || true; "+create, "does not allow process VMs")

	initialized.paste("blixard cluster init --allow nix && blixard node invite --advertise 192.0.2.3:7000 && blixard node stop")
	if r := initialized.shell("blixard cluster join - --allow process --advertise "+initialized.address, first.paste("blixard node invite 2>&1").out); r.code != 0 {
		t.Fatal(r)
	}
	first.AwaitOutput("Running", "vm", "get", "web")

	keeps.paste("BLIXARD_ALLOW=process " + create)
	line = first.invitation()
	keeps.follow(keeps.refused(line, "VMs: 1").next(1))
	keeps.paste(line)
	if !fileExists(keeps.node.DataDir + ".old/blixard.db") {
		t.Error("the earlier cluster is gone")
	}
	if keys := orPanic(os.ReadFile(filepath.Join(first.node.DataDir, "secrets.key"))); strings.Contains(string(keys), string(ownKey)) {
		t.Error("the cluster has the key of the one that n2 has left")
	}
}

func TestMemberMovesToAnotherCluster(t *testing.T) {
	ms := newMachines(t, 4)
	old := ms[0]
	removed := ms[1]
	orphan := ms[2]
	next := ms[3]
	joinAll(old, removed, orphan)
	joinAll(next)
	line := next.invitation()
	old.follow(removed.refused(line, "n2 of the cluster").next(0))
	removed.AwaitNoQuorum("was removed")
	removed.paste(line)
	line = next.follow(orphan.refused(line, "token is not valid").next(0)).out

	old.PowerOff()
	orphan.follow(orphan.refused(line, "if that cluster is gone").next(1))
	orphan.paste(line)
	if out := next.Must("node", "list"); strings.Count(out, "Ready") != 3 {
		t.Error(out)
	}
}

func TestAdviceOfRemovalsWorks(t *testing.T) {
	ms := newMachines(t, 3)
	n1 := ms[0]
	n2 := ms[1]
	n3 := ms[2]
	n1.paste("blixard cluster init --allow process")
	n1.follow(n1.refused("blixard node remove -y n9", "no node named").next(0))
	line := n1.follow(n1.refused("blixard node remove -y n1", "last server").next(0)).out
	n2.refused(line[:len(line)/2], "without line breaks")
	n2.paste(strings.TrimSpace(line) + " --allow process")

	line = n1.paste("blixard node invite --role host").out
	n3.env = append(n3.env, "BLIXARD_NAME=n2")
	n3.follow(strings.Replace(n3.refused(line, "a node named n2 exists").next(1), "=NAME", "=n3", 1))
	n3.env = n3.env[:len(n3.env)-1]
	n3.paste(line)

	// n3 is installed again.
	n3.PowerOff()
	n3.paste("rm -r $BLIXARD_DATA_DIR")
	line = n1.paste("blixard node invite --role host").out
	n1.follow(n3.refused(line, "the node n3 has the address").next(0))
	n3.paste(line)
	n1.follow(n1.refused("blixard node remove --lost -y n3", "n3 responds").next(0))

	n1.createOn("n2", "vm", "create", "web", "--on-host-loss", "replace", "--process", "--", "/bin/sleep", "1000")
	drain, _, _ := strings.Cut(n1.refused("blixard node remove -y n2", "still has VMs").next(0), ". ")
	n1.follow(drain)
	n1.paste("blixard node remove -y n2")
	n2.AwaitNoQuorum("was removed")
	advice := n2.refused("blixard --timeout 3s vm list", "was removed").next(1)
	n2.follow(strings.Replace(advice, "TOKEN", n1.invite(), 1))
}

func TestAdviceEmptiesHostWithData(t *testing.T) {
	ms := newMachines(t, 2)
	n1 := ms[0]
	n2 := ms[1]
	kernel, initrd := guestFiles(t)
	joinAll(n1)
	n2.paste(n1.paste("blixard node invite --role host").out)
	const remove = "blixard node remove -y n2"
	advice := func(words string) string {
		usual, _, _ := strings.Cut(n1.refused(remove, words).err, ". If the machine is permanently lost")
		return usual
	}
	n1.paste("blixard volume create data --size 16MiB --node n2")
	n1.follow(strings.Replace(advice("still has volumes"), "NAME", "data", 1))

	// The VMs lose their host while n2 is off, and then wait for their disks.
	n1.paste("blixard volume create twice --size 16MiB --node n1 --copies 2 && blixard node cordon n1")
	n1.AwaitOutput(`"n2"`, "volume", "list", "-o", "json")
	n1.paste("for vm in db old; do blixard vm create $vm --memory 192 --disk name=own,size=8 --on-host-loss replace " +
		"--kernel " + kernel + " --initrd " + initrd + "; done")
	n1.paste("blixard snapshot create old first && blixard vm stop db old")
	n2.PowerOff()
	n1.paste("blixard node confirm-off -y n2")
	n1.AwaitOutput("VMReleased", "events")
	n1.paste("for vm in db old; do blixard vm update $vm --on-host-loss wait; done; blixard node uncordon n1")

	n1.paste("blixard volume update -y twice --copies 1 --no-wait")
	n1.refused(remove, "after a last comparison", "start n2 and n1 if they are off")
	n2.PowerOn()
	n1.AwaitReady(2)
	n1.Eventually(time.Minute, "the copy is deleted", func() error {
		r := n1.refused(remove, "n2")
		if strings.Contains(r.err, "after a last comparison") || strings.Contains(r.err, "its old copies") {
			return &failure.Failure{What: r.err}
		}
		return nil
	})

	n1.paste("blixard node drain -y n2")
	move, _, _ := strings.Cut(advice("the disks of db"), "; or")
	n1.follow(move)
	_, deletion, _ := strings.Cut(advice("the disks of old"), "; or")
	n1.follow(deletion)
	n1.follow(strings.Replace(advice("still has snapshots: first"), "NAME", "first", 1))
	n1.paste(remove)
	n1.AwaitRunning("db", "n1")
}

func TestAdviceAboutServersWorks(t *testing.T) {
	ms := newMachines(t, member.MaxServers+1)
	n1 := ms[0]
	n2 := ms[1]
	last := ms[member.MaxServers]
	joinAll(n1)
	n2.env = append(n2.env, "BLIXARD_ROLES=server")
	n2.paste(n1.follow(n2.refused(n1.paste("blixard node invite --role host").out, "does not run VMs").next(0)).out)
	n1.paste("blixard node demote -y n2") // the advised role votes as soon as it has caught up

	for _, step := range [][2]string{{"blixard node demote -y n1", "n2"}, {"blixard node remove -y n2", "n1"}} {
		line := step[0]
		other := step[1]
		n1.follow(strings.Replace(n1.refused(line, "only server with a vote").next(0), "NAME", other, 1))
		n1.paste(line)
	}

	for _, m := range ms[1:member.MaxServers] {
		m.paste(n1.paste("blixard node invite --role standby").out)
	}
	line := n1.paste("blixard node invite --role server").out
	last.paste(n1.follow(last.refused(line, "which is the limit").next(0)).out)
	n1.paste("blixard node remove -y n8")
	n1.follow(strings.Replace(last.refused(line, "which is the limit").next(1), "NAME", "n7", 1))
	last.paste(line)
}

func TestOldVersionJoinsAfterItsUpgrade(t *testing.T) {
	ms := newMachines(t, 2)
	n1 := ms[0]
	n2 := ms[1]
	n1.Install(nextBuild())
	joinAll(n1)
	line := n1.invitation()
	advice := n2.refused(line, "and this node supports only").next(0)
	n2.Install(nextBuild())
	n2.follow(advice)
	n2.paste(line)
}

func TestCompletedEvictionReportsNewNodeWithTheSameName(t *testing.T) {
	ms := newMachines(t, 2)
	n1 := ms[0]
	n2 := ms[1]
	joinAll(n1, n2)
	local := n1.node.Dial()
	defer local.Close()
	// Only the first step of an eviction.
	orPanic(local.API.Cluster.RemoveNode(testContext(t), &blixardv1.RemoveNodeRequest{Name: "n2", Evict: true}))
	n2.paste(n1.invitation())
	advice := n1.refused("blixard node remove -y --evict n2", "n2 is still a member").next(0)
	if out := n1.paste("blixard node get n2 && blixard cluster status").out; strings.Contains(out, "still has the keys") {
		t.Error(out)
	}
	n1.follow(advice)
	n1.refused("blixard node get n2", "no node named")
}

func TestClientsOutliveTheFirstMachine(t *testing.T) {
	ms := newMachines(t, 5)
	n1 := ms[0]
	n2 := ms[1]
	n3 := ms[2]
	laptop := ms[3]
	idle := ms[4]
	joinAll(n1)
	invitation := n1.paste("blixard user invite ann --role admin").out
	laptop.refused("echo '"+invitation+"' | blixard cluster join -", "pass it to 'blixard login'")
	laptop.paste("echo '" + invitation + "' | blixard login -")
	again := n1.follow(strings.Replace(idle.refused(invitation, "token is not valid").next(0), "NAME", "bob", 1)).out
	ci := "BLIXARD_TOKEN=" + strings.TrimSpace(laptop.paste("blixard token create ci").out) + " "
	if r := idle.paste(ci + again); !strings.Contains(r.out, "'unset BLIXARD_TOKEN'") {
		t.Error(r)
	}
	n2.paste(n1.invitation())
	n3.paste(n1.invitation())
	laptop.Eventually(time.Minute, "three voters", func() error {
		if r := laptop.Run("node", "list"); strings.Count(r.out, "voter") != 3 {
			return &failure.Failure{What: r.String()}
		}
		return nil
	})
	laptop.paste(ci + "blixard vm list")

	n1.PowerOff()
	laptop.paste("blixard vm list && " + ci + "blixard vm list")
	open := n1.block("input", "drop")
	idle.refused("blixard vm list", "add --server") // this machine has had no answer since the others joined
	open()
	idle.paste("blixard vm list --server " + n2.address + " && blixard vm list")

	// Root on a surviving server is an admin.
	const remove = "blixard node remove --off n1"
	confirmed := n2.refused(strings.TrimPrefix(n2.refused(remove, "needs --lost").next(0), "next: "), "needs a confirmation", "--off -y").next(0)
	n2.follow(confirmed)
	if out := laptop.paste("blixard vm list && " + ci + "blixard vm list && blixard context list && cat $BLIXARD_CONTEXT_DIR/.token-*").out; strings.Contains(out, n1.address) {
		t.Errorf("the removed server is not forgotten:\n%s", out)
	}

	// The machine returns, although it has not learned of its removal.
	n1.paste(n2.invitation())
}

func TestSecondOfTwoMachinesShowsTheWayOut(t *testing.T) {
	ms := newMachines(t, 3)
	n1 := ms[0]
	n2 := ms[1]
	n3 := ms[2]
	joinAll(n1, n2)
	n1.paste("blixard network create shop")
	n2.AwaitOutput("shop", "network", "list")
	n1.PowerOff()
	n2.AwaitNoQuorum("There is no quorum")
	if out := n2.Must("node", "list", "--stale"); strings.Count(out, "Ready") != 1 {
		t.Error(out)
	}
	if advice := n2.refused("blixard --timeout 3s network list", "quorum").next(0); !strings.Contains(advice, "'blixard cluster status'") {
		t.Errorf("the advice is %q", advice)
	}
	status := n2.AwaitNoQuorum("There is no quorum")
	if !strings.Contains(status, "don't respond: n1.") || !strings.Contains(status, "Unreachable") {
		t.Fatal(status)
	}
	restored := n2.follow(status).out
	n2.AwaitOutput("shop", "network", "list")

	// The restore prints the commands for the remaining steps.
	lines := map[string]string{}
	for line := range strings.Lines(restored) {
		f := strings.Fields(strings.Replace(line, "--context local", "", 1))
		if len(f) > 2 && f[0] == "blixard" {
			lines[f[2]] = strings.TrimSpace(line)
		}
	}
	n2.paste(lines["review-access"] + " -y")
	n3.refused(lines["rejoin"], "no cluster on this machine")
	n3.paste(n2.paste(lines["invite"]).out)
	n3.PowerOff()
	open := n1.block("input", "tcp dport 7946 drop")
	n1.refused(lines["rejoin"], "can't connect to this node", "port 7946")
	open()
	n1.paste(lines["rejoin"])
	n1.refused(n2.invitation(), "already a member")
	n1.follow(n1.refused(lines["rejoin"], "has not been restored since").next(0))
	n2.paste(lines["confirm-off"] + " -y")
}

func TestLateServerRejoinsInsteadOfRestoringAgain(t *testing.T) {
	ms := newMachines(t, 4)
	n1 := ms[0]
	n2 := ms[1]
	n3 := ms[2]
	fresh := ms[3]
	n1.env = append(n1.env, "BLIXARD_ALLOW=process")
	joinAll(n1, n2, n3)
	n1.paste("blixard vm create web --process -- /bin/sleep 1000 && blixard cluster save-state " + fresh.home + "/last.backup")
	n2.PowerOff()
	n3.PowerOff()
	n1.AwaitNoQuorum("There is no quorum")
	n1.follow(n1.refused("blixard node stop", "runs VMs").next(0))
	if len(n1.node.RunningVMs()) != 1 {
		t.Error("the VM has ended with its daemon")
	}
	rejoin := regexp.MustCompile(`blixard cluster rejoin \S+`).FindString(fresh.paste("blixard cluster restore -y last.backup").out)
	fresh.follow(n1.refused(rejoin, "reviewed").next(0))
	n1.paste(rejoin)

	status := n2.AwaitNoQuorum("was restored")
	n2.refused("blixard cluster restore -y "+fresh.home+"/last.backup", "restored already", "rejoin")
	advice, _, _ := strings.Cut(status, "A machine that joined after the backup")
	n2.follow(advice)
}

func TestEvictionNamesHostThatIsLost(t *testing.T) {
	ms := newMachines(t, 4)
	n1 := ms[0]
	for _, m := range ms {
		m.env = append(m.env, "BLIXARD_ALLOW=process")
	}
	joinAll(n1, ms[1:]...)

	// A host counts as lost after its fence, which needs a VM that can start elsewhere.
	n1.paste("blixard node cordon n1 n2 n3 && blixard vm create web --on-host-loss replace --process -- /bin/sleep 1000")
	n1.paste("blixard node uncordon n1")
	ms[3].PowerOff()
	n1.AwaitOutput("Lost", "node", "list")
	if out := n1.refused("blixard node remove -y --evict n3", "n4: does not respond").out; !strings.Contains(out, "do not respond: n4.") {
		t.Error(out)
	}
}

func TestMachineThatHasTriedBlixardRestores(t *testing.T) {
	ms := newMachines(t, 2)
	lost := ms[0]
	next := ms[1]
	lost.paste("blixard cluster init && blixard network create shop && blixard cluster save-state " + next.home + "/last.backup")
	lost.PowerOff()
	next.paste("BLIXARD_ALLOW=process blixard vm create web --process -- /bin/sleep 1000")
	next.refused("blixard cluster restore last.backup", "or with -y")
	next.follow(next.refused("blixard cluster restore -y last.backup", "VMs: 1").next(0))
	next.paste("blixard cluster restore -y last.backup")
	if out := next.paste("blixard network list && cat $BLIXARD_DATA_DIR/local.env").out; !strings.Contains(out, "shop") || strings.Contains(out, "BLIXARD_ALLOW") {
		t.Error(out)
	}
}

// skewedServer is a server whose clock differs from this machine's.
type skewedServer struct {
	logv1connect.UnimplementedMemberServiceHandler
	skew time.Duration
}

func (s skewedServer) CheckAdmission(context.Context, *logv1.CheckAdmissionRequest) (*logv1.CheckAdmissionResponse, error) {
	return &logv1.CheckAdmissionResponse{Server: "first", WallTime: time.Now().Add(s.skew).UnixNano()}, nil
}

// invitation starts the server with a new certificate, and returns a token for it.
func (s skewedServer) invitation(t *testing.T) string {
	now := time.Now().Add(s.skew)
	address := freeAddress(t)
	ca := orPanic(mtls.NewAuthority("", now))
	key := orPanic(mtls.Open(t.TempDir()))
	if err := key.Install(orPanic(ca.Issue(mtls.Subject{Kind: mtls.Server, Address: address}, key.Certificate().PublicKey, now))); err != nil {
		t.Fatal(err)
	}
	_, handler := logv1connect.NewMemberServiceHandler(s)
	server := &http.Server{Handler: handler}
	go server.Serve(orPanic(mtls.Listen(address, key, func() []string { return nil })))
	t.Cleanup(func() { server.Close() })
	return mtls.NewToken(ca, []string{address}).String()
}

func TestWrongClockIsNamed(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := newCluster(t)
	c.Add().Start().Await()
	const day = 24 * time.Hour
	for skew, canLogIn := range map[time.Duration]bool{3 * day: false, -3 * day: true, -100 * day: false} {
		token := skewedServer{skew: skew}.invitation(t)
		words := []string{"the clock", "timedatectl"}
		if r := c.Fails(failure.ExitConflict, words, "cluster", "join", token); strings.Contains(r.err, "firewall") {
			t.Error(r)
		}
		if !canLogIn {
			laptop(t).Fails(failure.ExitError, words, "login", token)
		}
	}
}
