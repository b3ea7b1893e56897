package contexts

import (
	"os"
	"testing"
)

func add(t *testing.T, s Store, name string, l Login) error {
	t.Helper()
	dir, err := os.MkdirTemp(s.Path(), ".login-")
	if err != nil {
		t.Fatal(err)
	}
	return s.Add(name, dir, l)
}

func TestLoginReplacesOnlyContextOfSameUser(t *testing.T) {
	s := Store(t.TempDir())
	for _, invitation := range []string{"first", "second"} {
		if err := add(t, s, "work", Login{User: "ann", Cluster: "c", Invitation: invitation}); err != nil {
			t.Fatal(err)
		}
	}
	for _, other := range []Login{{User: "bob", Cluster: "c"}, {User: "ann", Cluster: "d"}} {
		if add(t, s, "work", other) == nil {
			t.Errorf("%+v has replaced the context", other)
		}
	}
	if s.Current() != "work" || s.FindByInvitation("second") != "work" || s.FindByInvitation("first") != "" {
		t.Errorf("the current context is %s", s.Current())
	}
	if err := s.Delete("work"); err != nil || s.Current() != Local {
		t.Errorf("after the deletion, the current context is %s (%v)", s.Current(), err)
	}
}

func TestCheckNameRejectsPathsAndReservedNames(t *testing.T) {
	for name, valid := range map[string]bool{"ann@prod": true, "../x": false, ".login": false, Local: false, currentFile: false, "recovery-sheet.txt": false} {
		if err := CheckName(name); (err == nil) != valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}
