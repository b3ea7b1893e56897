package eval_test

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake/eval"
)

// The stand-ins in this file run the real Nix, and change what the sources of another Nix show to be different.

// variant is a Nix that differs from the one of the tests.
type variant func(t *testing.T, real eval.Run) eval.Run

var variants = map[string]variant{"Nix 2.36": nix236, "Determinate Nix": determinate, "Lix": lix}

func hasArgs(c eval.Command, args ...string) bool {
	return strings.Contains("\x00"+strings.Join(c.Args, "\x00")+"\x00", "\x00"+strings.Join(args, "\x00")+"\x00")
}

// withoutFields removes fields from a JSON object. A dot separates the names of nested objects.
func withoutFields(t *testing.T, text string, fields ...string) string {
	var object map[string]any
	if err := json.Unmarshal([]byte(text), &object); err != nil {
		t.Errorf("%q: %v", text, err)
	}
	for _, field := range fields {
		if outer, inner, isNested := strings.Cut(field, "."); isNested {
			delete(object[outer].(map[string]any), inner)
		} else {
			delete(object, field)
		}
	}
	edited, _ := json.Marshal(object)
	return string(edited)
}

func nix236(_ *testing.T, real eval.Run) eval.Run {
	return func(ctx context.Context, c eval.Command) (string, error) {
		if hasArgs(c, "--version") {
			return "nix (Nix) 2.36.0", nil
		}
		return real(ctx, c)
	}
}

// determinate has lazy trees, as its installer configures it. Even without them, a dirty tree has no hash.
func determinate(t *testing.T, real eval.Run) eval.Run {
	return func(ctx context.Context, c eval.Command) (string, error) {
		if hasArgs(c, "--version") {
			return "nix (Determinate Nix 3.20.0) 2.36.1", nil
		}
		out, err := real(ctx, c)
		if err != nil || !hasArgs(c, "flake", "metadata") {
			return out, err
		}
		if !hasArgs(c, "--option", "lazy-trees", "false") {
			out = withoutFields(t, out, "path")
		}
		return withoutFields(t, out, "locked.narHash"), nil
	}
}

// notBareInLix matches a path that Lix accepts only as a URL.
var notBareInLix = regexp.MustCompile(`^/[^?#]*[^0-9a-zA-Z._~!$&'"()*+,;=/?#-]`)

func lix(t *testing.T, real eval.Run) eval.Run {
	return func(ctx context.Context, c eval.Command) (string, error) {
		if hasArgs(c, "--version") {
			return "nix (Lix, like Nix) 2.97.0\nSystem type: x86_64-linux\nData directory: /usr/share", nil
		}
		if i := slices.IndexFunc(c.Args, notBareInLix.MatchString); i >= 0 && c.Program == "nix" {
			return "", errors.New("error: '" + c.Args[i] + "' is not a valid URL")
		}

		stderr := c.Stderr
		var messages strings.Builder
		c.Stderr = &messages
		out, err := real(ctx, c)
		if stderr != nil {
			stderr.Write([]byte("warning: a note about the store\n" + strings.ReplaceAll(messages.String(), "evaluation warning: ", "warning: ")))
		}
		if err == nil && hasArgs(c, "flake", "prefetch") {
			out = withoutFields(t, out, "original", "locked")
		}
		return out, err
	}
}

func forEachVariant(t *testing.T, test func(*testing.T, *machine)) {
	t.Parallel()
	for name, variant := range variants {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.Run = variant(t, m.Run)
			test(t, m)
		})
	}
}

func TestEachNixSeesEditsOfADirtyTree(t *testing.T) {
	forEachVariant(t, func(t *testing.T, m *machine) {
		m.sh("echo clean >file")
		m.commitFlake(`nixosConfigurations.web = vm (builtins.readFile ./file);`)

		for _, text := range []string{"first", "second"} {
			m.sh("echo " + text + " >file")
			got := m.plan(m.repo).VMs[0].Spec.GetFlake().Derivation
			if want := m.sh("nix eval --raw .#nixosConfigurations.web.config.microvm.declaredRunner.drvPath"); got != want {
				t.Errorf("the %s edit has the derivation %s, want %s", text, got, want)
			}
			m.wantEvaluated("after an edit", "the flake", "web")
		}
		m.plan(m.repo)
		m.wantEvaluated("without an edit")
	})
}

func TestEachNixReadsTheLockOfASubdirectory(t *testing.T) {
	forEachVariant(t, func(t *testing.T, m *machine) {
		m.writeFlake(".", "", "")
		m.writeFlake("my vms", `inputs.keys = { url = "path:`+m.dir+`/keys"; flake = false; }; nixConfig.cores = 1;`, `nixosConfigurations.web = vm 1;`)
		m.sh("mkdir ../keys; echo private >../keys/id.key; git add .; cd 'my vms'; nix flake lock; nix-store --gc")

		if got := m.plan(m.repo + "/my vms").Summary.Ignored; !slices.Equal(got, []string{"nixConfig.cores"}) {
			t.Errorf("reported %q", got)
		}

		m.sh("nix-store --gc")
		m.Consent = func(_ string, sources []string) error { return errors.New(sources[0]) }
		for _, ref := range []string{m.repo + "/my vms", "git+file://" + m.repo + "?dir=my%20vms"} {
			_, err := m.evaluate(ref, nil)
			wantError(t, err, "the input path:"+m.dir+"/keys")
		}
		if m.storeHas("id.key") {
			t.Error("the store has the key")
		}
	})
}

func TestEachNixReportsTheWarningsOfNixOS(t *testing.T) {
	forEachVariant(t, func(t *testing.T, m *machine) {
		m.commitFlake(`nixosConfigurations.web = vm (builtins.warn "an old option" 1);`)
		if got := m.plan(m.repo).VMs[0].Warnings; !slices.Equal(got, []string{"an old option"}) {
			t.Errorf("got %q", got)
		}
	})
}

func TestMissingFieldIsAnErrorThatNamesTheNix(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = vm 1;`)
	real := nix236(t, m.Run)

	for command, fields := range map[string][]string{
		"prefetch": {"storePath", "hash"},
		"metadata": {"path", "url", "locked", "locks", "locks.nodes", "locks.root"},
	} {
		for _, field := range fields {
			m.Run = func(ctx context.Context, c eval.Command) (string, error) {
				out, err := real(ctx, c)
				if err == nil && hasArgs(c, "flake", command) {
					out = withoutFields(t, out, field)
				}
				return out, err
			}
			_, err := m.evaluate(m.repo, nil)
			wantError(t, err, "nix (Nix) 2.36.0 has returned no field "+field)
		}
	}
}

func TestOutdatedLockIsRefusedWhateverNixPrints(t *testing.T) {
	m := newMachine(t)
	real := m.Run
	m.Run = func(ctx context.Context, c eval.Command) (string, error) {
		out, err := real(ctx, c)
		if err != nil {
			return "", errors.New("error: a new wording")
		}
		return out, nil
	}
	m.writeFlake("../old", "", "")
	m.writeFlake("../new", `inputs.keys = { url = "path:`+m.dir+`/keys"; flake = false; };`, "")
	m.writeFlake(".", `inputs.lib.url = "path:`+m.dir+`/old";`, "")
	m.sh("mkdir ../keys; echo private >../keys/id.key; git add .; nix flake lock")

	for name, inputs := range map[string]string{
		"a new input":     `inputs.lib.url = "path:` + m.dir + `/old"; inputs.other.url = "path:` + m.dir + `/new";`,
		"a changed input": `inputs.lib.url = "path:` + m.dir + `/new";`,
	} {
		m.writeFlake(".", inputs, "")
		_, err := m.evaluate(m.repo, nil)
		wantError(t, err, "missing or outdated")
		if m.storeHas("id.key") {
			t.Fatalf("with %s, the store has the key", name)
		}
	}
}

func TestErrorOmitsWarningsAboutSettingsOfAnotherNix(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = vm (throw "a typo");`)

	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, "a typo")
	if strings.Contains(err.Error(), "warning") || strings.Contains(err.Error(), "trace: ") {
		t.Error(err)
	}
}
