package e2e

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestUpdateKeepsSpecAsWritten(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("vm", "create", "web", "--memory", "64", "--restart", "on-failure", "--label", "app=web", "--process", "--", "/bin/sleep", "1000")
	id, err := c.Client().NewRequestID(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the retry reads the result of the first attempt
		c.Must("vm", "update", "web", "--label", "env=prod", "--request-id", id)
	}
	spec := c.Must("vm", "get", "web", "--spec")
	if strings.Contains(spec, "vcpus") || !strings.Contains(spec, "env: prod") {
		t.Errorf("the spec has a default, or lacks the new label:\n%s", spec)
	}
	file := filepath.Join(t.TempDir(), "web.yaml")
	if err := os.WriteFile(file, []byte(strings.Replace(spec, "  app: web\n", "", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := c.Run("vm", "update", "-f", file); !strings.Contains(r.err, "removes these labels of web: app=web") {
		t.Errorf("update -f: %+v", r)
	}
	if vm, _ := c.VM("web"); vm.SpecGeneration != 1 || !maps.Equal(vm.Tags.Labels, map[string]string{"env": "prod"}) {
		t.Errorf("generation %d, labels %v", vm.SpecGeneration, vm.Tags.Labels)
	}
}
