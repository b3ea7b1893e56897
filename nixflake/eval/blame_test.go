package eval_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const blamed = "the fault is Blixard's"

func TestFailureOfBlixardsModulesIsBlamedOnThem(t *testing.T) {
	m := newMachine(t)
	// The second argument of system is what Blixard's modules make of the first.
	m.commitFlake(`nixosConfigurations = let
		system = own: extended: own // { extendModules = _: extended; };
		removed = vm (throw "the option was removed");
		typo = vm (throw "a typo");
		withAssertionIn = file: vm (throw "a failed assertion") // {
			options.assertions.definitionsWithLocations = [ { inherit file; value = [ { assertion = false; message = "a failed assertion"; } ]; } ];
		};
	in {
		removedOption = system (vm 1) removed;
		host.config.microvm.vms.hosted.config = system (vm 1) removed;
		theirs = system typo typo;
		option = system (vm 1) (vm 1);
		unsupported = system (vm 1) { config.microvm = (vm 1).config.microvm // { user = "me"; }; };
		ownAssertion = vm 1 // { extendModules = { modules }: withAssertionIn (toString (builtins.elemAt modules (builtins.length modules - 1))); };
		otherAssertion = system (vm 1) (withAssertionIn "/nixpkgs/module.nix");
		moduleTheirs = typo // { blixardEmptyGuests = { plain = vm 1; withModules = vm 1; }; };
	};
	blixard.vms.moduleOurs.systems.` + system + ` = let removed = { config = throw "the option was removed"; }; in
		removed // { blixardEmptyGuests = { plain = vm 1; withModules = removed; }; };
	blixard.vms.option.priority = throw "a wrong priority";`)

	for name, c := range map[string]struct {
		cause    string
		isBlamed bool
	}{
		"removedOption":  {"the option was removed", true},
		"hosted":         {"the option was removed", true},
		"moduleOurs":     {"the option was removed", true},
		"otherAssertion": {"a failed assertion", true},
		"theirs":         {"a typo", false},
		"moduleTheirs":   {"a typo", false},
		"option":         {"a wrong priority", false},
		"unsupported":    {"microvm.user is set", false},
		"ownAssertion":   {"a failed assertion", false},
	} {
		_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Selection: &blixardv1.VMSelection{Only: []string{name}}})
		wantError(t, err, c.cause)
		if err == nil {
			continue
		}

		refusal, hasAdvice := errors.AsType[*eval.Error](err)
		advisesLock := hasAdvice && strings.Contains(refusal.Next, "previous")
		if strings.Contains(err.Error(), blamed) != c.isBlamed || advisesLock != c.isBlamed {
			t.Errorf("%s: got %v, want blame: %t", name, err, c.isBlamed)
		}
	}

	_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"web": "removedOption"}})
	wantError(t, err, blamed)
}

func TestTransientFailureIsNotBlamedOnBlixard(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = vm 1;`)
	real := m.Run
	hasFailed := false
	m.Run = func(ctx context.Context, c eval.Command) (string, error) {
		if c.What == "the evaluation of web" && !hasFailed {
			hasFailed = true
			return "", errors.New("a download has failed")
		}
		return real(ctx, c)
	}

	_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"web": ""}})
	if err == nil || err.Error() != "a download has failed" {
		t.Error(err)
	}
}
