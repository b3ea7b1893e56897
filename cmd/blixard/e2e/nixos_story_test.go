package e2e

import (
	"errors"
	"os"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM of microvm.nix has /etc and /var in shares, and a secret that depends on a file in /etc.
func TestNixOSStoryOfAVMThatMovesInAndOutlivesItsHosts(t *testing.T) {
	forEachGuest(t, func(s *diaryStory) {
		first := s.Node(1)
		microvms := s.ownDir + "/microvms"
		s.settings.State = microvms + "/diary"
		etc := s.settings.State + "/etc"
		variable := s.settings.State + "/var"
		for _, share := range []string{etc, variable} {
			orPanic(0, os.MkdirAll(s.pathOnHost(first, share), 0o755))
		}
		s.guest.installSecret(s.pathOnHost(first, etc))
		s.commitSettings()

		s.say("the VM runs without Blixard")
		shutDown := s.runOriginal(s.machine(first), s.settings.State)
		s.expectAnswer("one")
		s.write("monday")
		takeOver := s.deploy("--take-over", "n1:"+microvms)
		s.mustPrint([]string{"diary is tied to its host", etc, variable}, append(takeOver, "--dry-run")...)
		for _, n := range s.nodes[1:] {
			if paths := s.machine(n).storePaths(); len(paths) > 0 {
				s.t.Fatalf("%s has %q before the deploy", n.Name, paths)
			}
		}

		s.say("it is taken over, and its shares become disks")
		shutDown()
		original := describeTree(s.pathOnHost(first, s.settings.State))
		s.mustPrint([]string{"diary has booted on n1"}, append(takeOver, "--unshare", etc, "--unshare", variable)...)
		s.expectAnswer("one")
		s.write("tuesday")

		s.say("it gets two copies")
		s.mustPrint([]string{"diary survives the loss of a host"}, s.deploy("--copies", "2")...)
		s.expectAnswer("one")
		s.awaitSurvival()
		s.write("wednesday")
		if now := describeTree(s.pathOnHost(first, s.settings.State)); now != original {
			s.t.Errorf("the original has changed from\n%s\nto\n%s", original, now)
		}

		s.say("it loses its host")
		s.loseLaptop()
		s.collectGarbage()
		s.loseHost()
		s.expectAnswer("one")
		s.write("thursday")
		if calls := s.takeCalls(s.HostOf("diary")); !onlyCopies(calls) {
			s.t.Errorf("the new host has run %q", calls)
		}

		s.say("the cluster burns")
		_, sheet := s.enableBackups()
		s.deleteMachines()
		for _, n := range s.nodes {
			s.machine(n).wipeStore()
			orPanic(0, os.RemoveAll(s.pathOnHost(n, microvms)))
		}

		s.say("it returns from the backup, without a flake or a binary cache")
		s.substituters = ""
		s.attach(newCluster(s.t))
		s.bePatient()
		replacement := s.Add()
		s.addNix(replacement)
		s.takeCalls(replacement) // of the earlier machine with that name
		replacement.Start().Await()
		s.Must("cluster", "restore", "-y", sheet)
		s.expectAnswer("one")
		s.write("friday")
		if calls := s.takeCalls(replacement); !onlyCopies(calls) {
			s.t.Errorf("the new machine has run %q", calls)
		}
	})
}

// The hosts keep each system that a rollback or a snapshot can name.
func TestNixOSStoryOfEarlierSystemsWithoutTheirFlake(t *testing.T) {
	forEachGuest(t, func(s *diaryStory) {
		s.commitSettings()
		s.Must(s.deploy()...)
		s.expectAnswer("one")
		s.write("monday")
		home := s.HostOf("diary")
		s.Must("snapshot", "create", "diary", "monday")
		s.write("tuesday")

		s.say("two updates follow, and only the second one runs")
		s.settings.Version = "two"
		s.commitSettings()
		s.Must("-y", "vm", "update", "diary", "--flake", s.flake)
		second := s.runnerPath("diary")
		s.settings.Version = "three"
		s.commitSettings()
		s.Must(s.deploy()...)
		s.expectAnswer("three")

		s.say("the VM moves to a host that has none of its systems")
		s.loseLaptop()
		s.collectGarbage()
		target := s.hostWithout("diary", second)
		s.Must("vm", "migrate", "diary", "--offline", "--to", target.Name)
		s.expectAnswer("three")

		s.say("a rollback finds its system")
		s.collectGarbage()
		s.Must("vm", "rollback", "diary", "--to", "2", "--now")
		s.expectAnswer("two")
		if calls := s.takeCalls(target); !onlyCopies(calls) {
			s.t.Errorf("%s has run %q", target.Name, calls)
		}

		s.say("so does the revert to the snapshot")
		s.Must("vm", "stop", "diary")
		s.collectGarbage()
		s.takeCalls(home)
		s.Must("vm", "migrate", "diary", "--offline", "--to", home.Name)
		s.Must("snapshot", "restore", "-y", "monday")
		s.entries = []string{"monday"}
		s.expectAnswer("one")
		if calls := s.takeCalls(home); !onlyCopies(calls) {
			s.t.Errorf("%s has run %q", home.Name, calls)
		}
	})
}

// The standby keeps the system that runs, and the derivation of the next one.
func TestNixOSStoryOfAHostThatIsLostDuringABuild(t *testing.T) {
	forEachGuest(t, func(s *diaryStory) {
		s.commitSettings()
		s.Must(s.deploy("--copies", "2")...)
		s.expectAnswer("one")
		s.awaitSurvival()
		s.write("monday")
		host := s.HostOf("diary")

		s.say("an update begins")
		s.settings.Version = "two"
		s.settings.Gate = s.t.TempDir() + "/gate"
		s.commitSettings()
		s.Must("-y", "vm", "update", "diary", "--flake", s.flake, "--no-wait")
		s.awaitText("waiting for "+s.settings.Gate, "logs", "--build", "diary")
		vm, _ := s.VM("diary")
		s.Eventually(s.patience, "another host has the derivation", func() error {
			state, err := stateOf(testContext(s.t), s.Client())
			if err == nil && len(state.Holders(vm.Spec.GetFlake().Derivation)) < 2 {
				return errors.New("none has")
			}
			return err
		})

		s.say("the host is lost")
		s.loseLaptop()
		s.collectGarbage()
		s.awaitSurvival()
		s.loseHost()
		s.expectAnswer("one")
		s.write("tuesday")

		s.say("the new host completes the update")
		putFile(s.t, s.settings.Gate, "")
		s.Await("diary", s.patience, "is built", func(vm *logv1.VM, _ string) bool { return vm.GetRunner() != nil })
		s.Must("vm", "restart", "diary")
		s.expectAnswer("two")
		if s.machine(host).has(s.runnerPath("diary")) {
			s.t.Error("the lost host has completed its build")
		}
	})
}

// awaitText waits, for as long as a build may take, until a command prints a text.
func (s *diaryStory) awaitText(want string, args ...string) {
	s.t.Helper()
	s.Eventually(s.patience, want, func() error {
		if r := s.Run(args...); !strings.Contains(r.out, want) {
			return errors.New(tailOf(r.String(), 2000))
		}
		return nil
	})
}

// awaitSurvival waits until the forecast is that the VM survives the loss of its host.
func (s *diaryStory) awaitSurvival() {
	s.t.Helper()
	s.Eventually(s.patience, "the VM would survive", func() error { return s.Run("cluster", "rehearse", "--lose", "any").asError() })
}

// loseHost cuts the power of the VM's host, and waits until another one has the VM.
func (s *diaryStory) loseHost() {
	s.t.Helper()
	lost := s.HostOf("diary")
	lost.Lose()
	s.Await("diary", s.patience, "is on another host", func(_ *logv1.VM, node string) bool {
		return node != "" && node != lost.Name
	})
}
