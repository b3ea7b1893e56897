package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/vmm/testtier"
)

// Each deploy is killed before its first change, then before its second, and so on. The repetition has the same result.
func TestRolloutIsCompletedAfterEachInterruption(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	killed := true
	for at := 1; killed; at++ {
		killed = false
		r := RunStory(Config{Seed: uint64(at)}, func(s *Story) {
			u := deployer.NewUser(s.World, s.Clients, 0)
			expect := func(d deployer.Deploy, fails bool, want string) {
				first := d
				first.KillAt = at
				for _, d := range []*deployer.Deploy{&first, &d} {
					u.Begin(d)
					s.Until("the deploy ends", 10*time.Minute, func() bool { return d.Ended })
					if !d.Finished {
						killed = true
						s.Wait(25 * time.Second)
					}
				}
				got := ""
				for _, name := range []string{"db", "nix", "web-1", "web-2", "web-3", "web-4"} {
					if vm := s.Newest.VMs["app-"+name]; vm != nil {
						got += fmt.Sprint(vm.Spec.Priority)
					}
				}
				if !d.Finished || (d.Failure != nil) != fails || got != want {
					s.Fail(deployer.Complete, "%+v: finished: %t, failure: %v, versions %s, want %s", d.Source, d.Finished, d.Failure, got, want)
				}
			}
			expect(deployer.Deploy{Source: deployer.Source{Replicas: 2, Nix: 1}}, false, "0100")
			expect(deployer.Deploy{Source: deployer.Source{Replicas: 3, Nix: 2, DB: 1, Web: 1, Update: rollout.UpdateConfig{StartFirst: true}}}, false, "12111")
			expect(deployer.Deploy{Source: deployer.Source{Replicas: 3, Nix: 3, DB: 1, Web: deployer.BrokenVersion}}, true, "12111")
			expect(deployer.Deploy{Options: rollout.Options{Rollback: true}}, false, "0100")
			expect(deployer.Deploy{Options: rollout.Options{Down: true}}, false, "")
			s.CheckEnd()
		})
		if r.Failure != nil {
			t.Fatalf("killed at change %d: %v", at, r.Failure)
		}
	}
}
