package deploy

import (
	"context"
	"io"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type recordingBuilder struct {
	Builder
	hasEvaluated bool
}

func (b *recordingBuilder) EvaluateFlake(context.Context, string, *blixardv1.VMSelection) (draft.EvaluatedFlake, error) {
	b.hasEvaluated = true
	return draft.EvaluatedFlake{}, nil
}

func TestBuildHereEvaluatesOnlyWithConsent(t *testing.T) {
	for _, yes := range []bool{false, true} {
		nix := &recordingBuilder{}
		s := &cmdclient.Client{Terminal: &output.Terminal{Err: io.Discard, Yes: yes}}
		_, err := (&Cmd{DryRun: true}).evaluateFlake(s, &source{flake: "github:stranger/shop", nix: nix})
		if nix.hasEvaluated != yes || (err == nil) != yes {
			t.Errorf("with --yes=%t: evaluated: %t, error: %v", yes, nix.hasEvaluated, err)
		}
	}
}
