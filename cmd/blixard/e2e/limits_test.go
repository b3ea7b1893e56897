package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestSecretsAndVariablesBeyondTheirLimits(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir()

	putFile(t, dir+"/secret", strings.Repeat("x", 100<<10))
	c.Must("secret", "create", "large", dir+"/secret")
	c.Fails(failure.ExitUsage, nil, "secret", "create", "endless", "/dev/zero")

	create := func(name string, variables int) []string {
		var lines []byte
		for i := range variables {
			lines = fmt.Appendf(lines, "V%d=x\n", i)
		}
		putFile(t, dir+"/env", string(lines))
		return []string{"vm", "create", name, "--env-file", dir + "/env", "--process", "--", "/bin/sleep", "1000"}
	}
	c.Must(create("large", 1000)...)
	if r := c.Fails(failure.ExitUsage, nil, create("huge", 200_000)...); len(r.err) > 1000 {
		t.Errorf("the error has %d bytes", len(r.err))
	}
	c.Fails(failure.ExitUsage, []string{"larger than the limit"}, create("beyond", 1_000_000)...)
}
