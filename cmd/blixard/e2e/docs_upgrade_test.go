package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"github.com/blixard/blixard/core/policy"
)

const nextVersion = "next-level"

// nextBuild returns a directory with the programs of this source, changed only to support the next level.
var nextBuild = sync.OnceValue(func() string {
	dir, source := filepath.Join(bin, "next"), orPanic(filepath.Abs("../../../core/policy/policy.go"))
	orPanic(0, os.Mkdir(dir, 0o755))
	declare := func(level int) string { return fmt.Sprintf("\nconst Level = %d\n", level) }
	before, after, found := strings.Cut(string(orPanic(os.ReadFile(source))), declare(policy.Level))
	if !found {
		panic(source + " does not declare the level")
	}
	orPanic(0, os.WriteFile(dir+"/policy.go", []byte(before+declare(policy.Level+1)+after), 0o600))
	overlay := map[string]any{"Replace": map[string]string{source: dir + "/policy.go"}}
	orPanic(0, os.WriteFile(dir+"/overlay.json", orPanic(json.Marshal(overlay)), 0o600))
	const program = "github.com/blixard/blixard/cmd/blixard"
	build := exec.Command("go", "build", "-overlay", dir+"/overlay.json", "-ldflags", "-X "+program+"/version.linked="+nextVersion, "-o", dir+"/", program)
	if out, err := build.CombinedOutput(); err != nil {
		panic(fmt.Sprintf("%v\n%s", err, out))
	}
	return dir // the shim and the agent don't depend on the level
})

// upgrade installs the next build on some machines, one after another.
func (p *page) upgrade(names ...string) {
	for _, name := range names {
		p.On(name).Install(nextBuild())
		p.On(name).Must("node", "restart")
		p.On("n1").AwaitReady(len(p.machines))
	}
}

var _ = documented("upgrade.md", "Upgrade Blixard", func(p *page) {
	next, n1 := nextBuild(), p.startCluster(3)
	n1.Must("cluster", "settings", "set", "--lease", "2m") // a busy machine restarts a daemon slowly
	n1.createOn("n2", createCounter("db")...)
	p.Run("cluster backup")
	if strings.Contains(p.Run("node list -o wide"), nextVersion) {
		p.Error("a node has the next version already")
	}
	for i := 1; i <= 3; i++ {
		p.at = fmt.Sprint("n", i)
		p.On(p.at).Install(next)
		p.Run("node restart")
		n1.AwaitReady(3)
		n1.Must(createTicker("with-" + p.at)...)
	}
	n1.AwaitOutput("LevelRaised", "events")
	n1.Eventually(bootTimeout, "each node has the next version", func() error {
		if out := n1.Must("node", "list", "-o", "wide"); strings.Count(out, nextVersion) != 3 {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	if out := n1.Must("vm", "logs", "db"); strings.Contains(out, "start 2") {
		p.Errorf("the upgrade has restarted a VM:\n%s", out)
	}
})

var _ = documented("upgrade.md", "The level", func(p *page) {
	nextBuild()
	n1 := p.startCluster(2)
	p.upgrade("n1")
	if p.Try("LevelRaised").code == 0 {
		p.Error("the level has risen before the last upgrade")
	}
	n1.Install(bin) // the way back before the level rises
	n1.Must("node", "restart")
	n1.Must(createTicker("web")...)
	p.upgrade("n1", "n2")
	n1.AwaitOutput("LevelRaised", "events")
	p.Run("LevelRaised")
})
