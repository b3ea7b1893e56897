package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

// A seed that is written down as a transcript, printed and parsed, runs as it did.
func TestTranscriptReproducesSeed(t *testing.T) {
	for seed := uint64(1); seed <= testtier.Count(2, 6); seed++ {
		cfg := Swarm(seed)
		cfg.Mix.Safety = min(cfg.Mix.Safety, time.Minute)
		transcript, r := Record(cfg)
		text := transcript.String()
		back, err := ParseTranscript(text)
		if err != nil {
			t.Fatalf("seed %d: %v\n%s", seed, err, text)
		}
		if again := back.String(); again != text {
			t.Fatalf("seed %d: the transcript\n%s\nparses to\n%s", seed, text, again)
		}
		replayed := Run(back.Config)
		if replayed.Steps != r.Steps || replayed.Simulated != r.Simulated {
			t.Errorf("seed %d: %d steps in %v, told as a transcript %d in %v", seed, r.Steps, r.Simulated, replayed.Steps, replayed.Simulated)
		}
	}
}

func TestParseTranscriptRejectsInvalidLines(t *testing.T) {
	for text, want := range map[string]string{
		"world speed=7":                            "there is no speed",
		"world seed=x":                             "line 1: seed=x",
		"settings lease=1":                         "Settings has no lease",
		"settings lease_ms":                        "want name=value",
		"\n1s (Nothing n1)":                        "line 2: fault",
		"soon (Crash n1 1s)":                       "want world, settings",
		"1s (Call c1 Create a restart_policy=MAY)": "restart_policy=MAY",
		"1s (Call c1 Frobnicate a)":                "there is no verb",
		"1s (Call c1 Get a vcpus=1)":               "takes no spec",
	} {
		if _, err := ParseTranscript(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: want an error with %q, got %v", text, want, err)
		}
	}
}
