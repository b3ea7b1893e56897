package eval_test

import (
	"errors"
	"path/filepath"
	"testing"
)

func TestSecretIsRefusedBeforeNixCopiesIt(t *testing.T) {
	m := newMachine(t)
	m.RefuseFile = func(path string) error {
		if filepath.Base(path) == "sheet.key" {
			return errors.New("found the secret")
		}
		return nil
	}
	wantRefusal := func(ref string) {
		t.Helper()
		_, err := m.evaluate(ref, nil)
		wantError(t, err, "found the secret")
		if m.storeHas("sheet.key") {
			t.Errorf("%s: the store has the secret", ref)
		}
	}

	t.Log("Nix reads an untracked file only without Git")
	m.commitFlake(`nixosConfigurations.web = vm 1;`)
	m.sh("mkdir notes; echo secret >notes/sheet.key")
	m.plan(m.repo)
	wantRefusal("path:" + m.repo)
	m.sh("git add -A")
	wantRefusal(m.repo)

	t.Log("a local input")
	m.sh("git commit -qm secret; git branch old; git rm -qr notes; mkdir ../site; echo secret >../site/sheet.key")
	m.writeFlake(".", `inputs.site = { url = "path:`+m.dir+`/site"; flake = false; };`, `nixosConfigurations.web = vm 1;`)
	m.sh("nix flake lock; git add -A; nix-store --gc")
	wantRefusal(m.repo)

	t.Log("another commit")
	_, err := m.evaluate("git+file://"+m.repo+"?ref=old", nil)
	wantError(t, err, "found the secret")
}
