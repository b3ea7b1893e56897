package eval_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake/eval"
)

// withLibrary commits a flake whose VM has a value of the input lib. The checkout ../my lib has another value.
func (m *machine) withLibrary() (checkout string) {
	m.writeFlake("../lib", "", `value = "locked";`)
	m.writeFlake("../my lib", "", `value = builtins.readFile ./file;`)
	m.writeFlake(".", `inputs.lib.url = "path:`+m.dir+`/lib"; inputs.alias.follows = "lib";`, `nixosConfigurations.web = vm inputs.lib.value;`)
	m.sh(`git add .; nix flake lock; git add .; git commit -qm a
		cd '../my lib'; echo committed >file; git init -q; git add .; git commit -qm a; echo private >untracked.key`)
	return m.dir + "/my lib"
}

func (m *machine) derivationOfWeb(ref string) string {
	m.t.Helper()
	return m.plan(ref).VMs[0].Spec.GetFlake().Derivation
}

const nixEvalWeb = "nix eval --raw .#nixosConfigurations.web.config.microvm.declaredRunner.drvPath"

func TestOverrideGivesTheDerivationOfNix(t *testing.T) {
	forEachVariant(t, func(t *testing.T, m *machine) {
		checkout := m.withLibrary()
		locked := m.derivationOfWeb(m.repo)

		m.Flags.Overrides = map[string]string{"lib": checkout}
		for _, edit := range []string{"true", "echo first >'../my lib/file'", "echo second >'../my lib/file'"} {
			m.sh(edit)
			want := m.sh(nixEvalWeb + " --override-input lib '../my lib'")
			for _, ref := range []string{m.repo, "git+file://" + m.repo + "?ref=main"} {
				if got := m.derivationOfWeb(ref); got != want {
					t.Errorf("after %q, %s has %s, want %s", edit, ref, got, want)
				}
			}
		}

		m.evaluated = nil
		m.plan(m.repo)
		m.wantEvaluated("with the same override")
		m.Flags.Overrides = nil
		if got := m.derivationOfWeb(m.repo); got != locked {
			t.Errorf("without the override: got %s, want %s", got, locked)
		}
		if m.sh("git status --short") != "" || m.storeHas("untracked.key") {
			t.Error("the flake.lock has changed, or the store has an untracked file")
		}
	})
}

func TestChangeOfAnOverrideDoesNotPoisonTheCache(t *testing.T) {
	m := newMachine(t)
	m.Jobs = 1
	m.Flags.Overrides = map[string]string{"lib": m.withLibrary()}

	m.around = func(run func()) {
		m.sh("echo wrong >'../my lib/file'")
		run()
	}
	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, "has changed during the command")

	const undo = "git -C '../my lib' checkout -q file"
	m.sh(undo)
	m.around = func(run func()) {
		m.sh("echo wrong >'../my lib/file'")
		run()
		m.sh(undo)
	}
	m.plan(m.repo)

	m.around = nil
	want := m.sh(nixEvalWeb + " --override-input lib '../my lib'")
	if got := m.derivationOfWeb(m.repo); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestOverrideNeedsConsentBeforeItsCopy(t *testing.T) {
	m := newMachine(t)
	m.withLibrary()
	m.writeFlake("../other", `inputs.keys = { url = "path:`+m.dir+`/keys"; flake = false; };`, `value = "${inputs.keys}";`)
	m.sh("mkdir ../keys; echo private >../keys/id.key; echo private >../other/own.key")
	m.Flags.Overrides = map[string]string{"lib": m.dir + "/other"}

	accepted := []string{"the input path:" + m.dir + "/lib"}
	m.Consent = func(_ string, sources []string) error {
		for _, source := range sources {
			if !slices.Contains(accepted, source) {
				return errors.New("refused " + source)
			}
		}
		return nil
	}
	wantNoCopy := func(file, refusal string) {
		t.Helper()
		_, err := m.evaluate(m.repo, nil)
		wantError(t, err, refusal)
		if m.storeHas(file) {
			t.Errorf("the store has %s", file)
		}
	}

	wantNoCopy("own.key", "refused the input path:"+m.dir+"/other")
	accepted = append(accepted, "the input path:"+m.dir+"/other")
	wantNoCopy("id.key", "the flake.lock of path:"+m.dir+"/other is missing")
	m.sh("nix flake lock ../other; nix-store --gc")
	wantNoCopy("id.key", "refused the input path:"+m.dir+"/keys")
	accepted = append(accepted, "the input path:"+m.dir+"/keys")
	m.plan(m.repo)
}

func TestOverrideReplacesANestedSourceThatIsGone(t *testing.T) {
	m := newMachine(t)
	m.writeFlake("../lib", `inputs.data = { url = "path:`+m.dir+`/data"; flake = false; };`, `value = builtins.readFile "${inputs.data}/file";`)
	m.writeFlake(".", `inputs.lib.url = "path:`+m.dir+`/lib";`, `nixosConfigurations.web = vm inputs.lib.value;`)
	m.sh("mkdir ../data ../new; echo old >../data/file; echo new >../new/file; git add .; nix flake lock; rm -r ../data; nix-store --gc")

	m.Flags.Overrides = map[string]string{"lib/data": m.dir + "/new"}
	want := m.sh(nixEvalWeb + " --override-input lib/data path:" + m.dir + "/new")
	if got := m.derivationOfWeb(m.repo); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFlagThatNixWouldIgnoreIsRefused(t *testing.T) {
	m := newMachine(t)
	checkout := m.withLibrary()

	for want, flags := range map[string]eval.Flags{
		"libb: the flake has no such input":        {Overrides: map[string]string{"libb": checkout}},
		"lib/nixpkgs: the flake has no such input": {Overrides: map[string]string{"lib/nixpkgs": checkout}},
		"no such file": {Overrides: map[string]string{"lib": m.dir + "/none"}},
		"the check of --option max-call-dept fail": {Options: [][2]string{{"max-call-dept", "5"}}},
		"--option pure-eval is not supported":      {Options: [][2]string{{"pure-eval", "false"}}},
	} {
		m.Flags = flags
		_, err := m.evaluate(m.repo, nil)
		wantError(t, err, want)
	}
}

func TestOptionAppliesDespiteAStoredAnswer(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = vm (builtins.warn "an old option" 1);`)
	m.plan(m.repo)

	m.Flags.Options = [][2]string{{"abort-on-warn", "true"}, {"extra-substituters", ""}}
	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, "abort-on-warn is set")
}

func TestShowTraceKeepsAllMessages(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = let
		f = n: if n == 0 then throw "a typo" else builtins.addErrorContext "step ${toString n}." (f (n - 1));
	in vm (f 30);`)

	for _, showsTrace := range []bool{false, true} {
		m.Flags.ShowTrace = showsTrace
		_, err := m.evaluate(m.repo, nil)
		wantError(t, err, "a typo")
		if hasFirstStep := strings.Contains(err.Error(), "step 30."); hasFirstStep != showsTrace {
			t.Errorf("with ShowTrace %t: %v", showsTrace, err)
		}
	}
}
