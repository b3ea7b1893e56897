package cli

import (
	"bytes"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestShortHelpHasCommonCommands(t *testing.T) {
	var short, all bytes.Buffer
	Run(t.Context(), []string{"--help"}, nil, &short, &short)
	Run(t.Context(), []string{"help"}, nil, &all, &all)
	if n := strings.Count(short.String(), "\n"); n > 60 || !strings.Contains(short.String(), "\n  run ") || strings.Contains(short.String(), "unpause") {
		t.Errorf("--help has %d lines:\n%s", n, &short)
	}
	for _, want := range []string{"unpause", "--tls-cert", "Exit codes"} {
		if !strings.Contains(all.String(), want) {
			t.Errorf("help lacks %s:\n%s", want, &all)
		}
	}
}

func TestFlagsOfDockerAreRefusedWithReason(t *testing.T) {
	for _, line := range []string{
		"run --pid=host x", "create --device /dev/null x", "run --cpu-quota 2 x", "run --network host x", "run --platform linux/arm64 x",
		"exec --detach-keys x a b", "ps --size", "logs --details a", "container run --link a x",
	} {
		var out bytes.Buffer
		if code := Run(t.Context(), strings.Fields(line), nil, &out, &out); code != failure.ExitNotRun || !strings.Contains(out.String(), "why:") {
			t.Errorf("%s: exit code %d: %s", line, code, &out)
		}
	}
}

func TestCreatedVMsHaveDockersFields(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	create := "create --size 64m --network none "
	c.want(create+"--name My_db.1 -v db_data:/x/ -l a -l rule=Host(`a`) --restart on-failure:3 postgres:17", `\AMy_db.1\n\z`)
	c.want(create + "--name other postgres:17 serve")
	c.want("ps -q", `\A\z`)
	c.want("ps -a -f label=rule -f label=a -f status=created --format {{.Names}},{{.Status}},{{.Mounts}}", `\AMy_db.1,Created,db_data\n\z`)
	c.want("ps -aq -f name=^My -f name=the", "My_db.1", "other")
	c.want("inspect -f {{.Config.Cmd}}{{.HostConfig.RestartPolicy}}{{.Mounts}} My_db.1 other", `^\[postgres\]\{on-failure 3\}.* /x true`, `^\[serve\]\{no 0\}`)
	c.match(c.run(failure.ExitError, &trigger{}, "inspect -f {{.State.Pid}} other"), "field Pid")
	c.want("tag postgres:17 db")
	c.want("images --format {{.Repository}}:{{.Tag}}", `\Adb:latest\npostgres:17\n\z`)
	c.want("rmi db", `\AUntagged: db:latest\n\z`)
	c.want("rm -f none other", `\Aother\n\z`)
}

func TestOnlyUnnamedVolumesAreDeletedWithoutQuestion(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage("/var/db")
	for _, name := range []string{"a", "b", "c"} {
		c.want("create --size 64m --network none -v /cache -v named-" + name + ":/data --name " + name + " postgres:17")
	}
	c.want("rm -v a")
	c.want("rm b")
	c.want("volume ls -q", `\A(b-.*\n){2}(c-.*\n){2}(named-.\n){3}\z`)
	c.want("volume prune")
	c.match(c.run(failure.ExitError, &trigger{}, "volume prune --all"), `\Anamed-a\nnamed-b\n.*nothing was changed`)
	c.match(c.run(failure.ExitNotRun, &trigger{}, "run --name c -v new:/new -v named-a:/old postgres:17"), "a VM named c exists")
	c.want("volume ls -q", `\A(c-.*\n){2}(named-.\n){3}\z`)
	c.want("volume prune --all -f")
	c.want("volume ls -q", `\A(c-.*\n){2}named-c\n\z`)
}
