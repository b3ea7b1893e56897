package rollout

import (
	"fmt"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSlowGuestGetsMoreTimeForItsAddress(t *testing.T) {
	for name, test := range map[string]struct {
		// The guest reports its boot and its address at these times.
		bootedMs, addressMs int64
		fails               bool
	}{
		"a fast guest has 30 s":              {bootedMs: 5_000, addressMs: 30_000},
		"a fast guest has no more":           {bootedMs: 5_000, addressMs: 45_000, fails: true},
		"a slow guest has its boot's time":   {bootedMs: 200_000, addressMs: 380_000},
		"a slow guest has no more than that": {bootedMs: 200_000, addressMs: 420_000, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			mail := &Service{Name: "mail", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}}}
			plan, err := NewPlan(shop(mail), &c.Cluster, Options{BootTimeoutMs: 300_000})
			if err != nil {
				t.Fatal(err)
			}

			r := New(plan)
			res := Result{}
			for step := r.Next(res); step.Request != nil; step = r.Next(res) {
				res = Result{NowMs: res.NowMs + 1000}
				c.answer(step.Request, &res)
				if _, isWait := step.Request.(*blixardv1.WaitVMRequest); !isWait {
					continue
				}

				boot := &blixardv1.BootReport{State: blixardv1.BootState_BOOT_STATE_BOOTED}
				if res.NowMs < test.bootedMs {
					boot.State = blixardv1.BootState_BOOT_STATE_BOOTING
					res.TimedOut = true
				} else if res.NowMs < test.addressMs {
					boot.MissingAddresses = []string{"10.0.0.2"}
				}
				res.VM.Status.Boot = boot
			}

			if test.fails && !strings.Contains(fmt.Sprint(r.Failure), "has no network") {
				t.Errorf("the deploy has ended with %v, want the missing address", r.Failure)
			}
			if !test.fails && r.Failure != nil {
				t.Errorf("the deploy has failed: %v", r.Failure)
			}
		})
	}
}
