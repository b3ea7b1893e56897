package cluster

import (
	"os"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/session/contexts"
)

func TestEvictionWithInvalidCALeavesContextUnchanged(t *testing.T) {
	t.Setenv("BLIXARD_CONTEXT_DIR", t.TempDir())
	store := contexts.Open()
	if err := os.Mkdir(store.Path(".pending"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := store.Add("work", store.Path(".pending"), contexts.Login{User: "ada"}); err != nil {
		t.Fatal(err)
	}

	caller := evictor{context: "work"}
	if err := caller.begin("n2", "not a PEM file"); err == nil {
		t.Fatal("an invalid CA was accepted")
	}

	login, err := store.Read("work")
	if err != nil {
		t.Fatal(err)
	}
	if login.Evicting != "" {
		t.Errorf("the context records the eviction of %s, which has not begun", login.Evicting)
	}
}
