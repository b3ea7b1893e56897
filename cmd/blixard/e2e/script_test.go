package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// TestScripts runs the dialogues in testdata/script. Besides the commands of testscript, they have:
//
//	cluster N [FLAG...]      start a cluster of N nodes, with more flags of serve
//	node                     start a node that is in no cluster
//	fill                     start a VM on each node, so that another one of 3000 MiB has to wait
//	guest                    set $KERNEL and $INITRD, or skip the script
//	shares                   skip the rest of the script unless n1 can share directories
//	blixard ARG...           run a command that must succeed; a first argument <FILE is its input
//	fails CODE ARG...        run a command that must fail with an exit code of exitCodes
//	await REGEXP ARG...      repeat a command until its output matches
func TestScripts(t *testing.T) {
	t.Parallel()
	commands := map[string]func(*testscript.TestScript, bool, []string){}
	for name, run := range map[string]func(script, []string){
		"cluster": script.startCluster, "node": script.startNode, "fill": script.fill, "guest": script.findGuest,
		"blixard": script.succeed, "fails": script.fail, "await": script.await, "shares": script.requireShares,
	} {
		commands[name] = func(ts *testscript.TestScript, negated bool, args []string) {
			if negated {
				ts.Fatalf("%s does not support !", name)
			}
			run(script{ts, ts.Value("cluster").(*Cluster)}, args)
		}
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/script", Cmds: commands, Setup: func(env *testscript.Env) error {
		env.Values["cluster"] = newCluster(env.T().(testing.TB))
		return nil
	}})
}

var exitCodes = map[string]int{
	"error": failure.ExitError, "usage": failure.ExitUsage, "not-found": failure.ExitNotFound,
	"conflict": failure.ExitConflict, "timeout": failure.ExitTimeout, "partial": failure.ExitPartial,
}

// script is one dialogue and its cluster.
type script struct {
	*testscript.TestScript
	c *Cluster
}

func (s script) startCluster(args []string) {
	n, err := strconv.Atoi(args[0])
	s.Check(err)
	s.c.start(n, func(o *options) { o.flags = func(int) []string { return args[1:] } })
}

func (s script) startNode([]string) { s.c.Add().Start().Await() }

func (s script) fill([]string) { s.c.Fill() }

func (s script) findGuest([]string) {
	kernel, initrd := guestFiles(s.c.t)
	s.Setenv("KERNEL", kernel)
	s.Setenv("INITRD", initrd)
}

func (s script) requireShares([]string) {
	if strings.Contains(s.run([]string{"node", "get", "n1"}).out, "directories can't be shared") {
		s.c.t.Skip("the host can't share directories")
	}
}

func (s script) succeed(args []string) { s.expect(0, args) }

func (s script) fail(args []string) {
	if r := s.expect(cmp.Or(exitCodes[args[0]], -2), args[1:]); !strings.Contains(r.err, "blixard:") {
		s.Fatalf("the error does not name the program")
	}
}

func (s script) expect(code int, args []string) result {
	r := s.run(args)
	fmt.Fprint(s.Stdout(), r.out)
	fmt.Fprint(s.Stderr(), r.err)
	if r.code != code {
		s.Fatalf("exit code %d, want %d", r.code, code)
	}
	return r
}

func (s script) await(args []string) {
	pattern := regexp.MustCompile("(?m)" + args[0])
	s.c.Eventually(bootTimeout, fmt.Sprintf("%v prints %s", args[1:], args[0]), func() error {
		if r := s.run(args[1:]); r.code != 0 || !pattern.MatchString(r.out) {
			return errors.New(r.String())
		}
		return nil
	})
}

func (s script) run(args []string) result {
	input := ""
	if file, ok := strings.CutPrefix(args[0], "<"); ok {
		input = s.ReadFile(file)
		args = args[1:]
	}
	ctx, cancel := context.WithTimeout(context.Background(), bootTimeout)
	defer cancel()
	cmd := s.c.Command(ctx, args...)
	cmd.Dir = s.MkAbs(".")
	return runAndCapture(s.c.t, cmd, input)
}
