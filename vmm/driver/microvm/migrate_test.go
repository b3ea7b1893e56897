package microvm

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/executor/migrate"
)

func TestDifferentRunnersHaveDifferentShapes(t *testing.T) {
	a := migrate.ShapeWith("9.2", runnerShape("/nix/store/a", "", false))
	b := migrate.ShapeWith("9.2", runnerShape("/nix/store/b", "", false))
	if err := migrate.CompareShapes(a, b); err == nil || !strings.Contains(err.Error(), "/nix/store/a") {
		t.Error(err)
	}
}
