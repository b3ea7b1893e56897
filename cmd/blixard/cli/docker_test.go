package cli

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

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

func TestVMCreateAndUpdateCreateMountedVolumes(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	const create = "vm create db --image postgres:17 --size 64m --network none "

	c.want(create+"-v trial:/data --dry-run", "trial would be created", "db is valid")
	c.want(create + "-v data:/data")
	c.run(failure.ExitConflict, &trigger{}, create+"-v refused:/data")
	c.want("vm update db -v logs:/logs")

	c.want("volume ls -q", `\Adata\nlogs\n\z`)
}

func TestUpdateHasDockersLabelsAndPorts(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	c.reportNetwork()
	c.want("vm create db --image postgres:17 --size 64m -l kept=(x) -l a=(x) -l b=plain -p 18080:80 -p 81")

	c.want("vm update db -l a=plain -l b=(y) -P --expose 80/tcp --expose 82")

	c.want("inspect -f {{.Config.Labels}} db", `a:plain b:\(y\) kept:\(x\)`)
	c.want("vm get db --spec", `18080:80`, `!6\d{4}:80`, `6\d{4}:81`, `6\d{4}:82`)
}

func TestRefusalsNameWhatWorks(t *testing.T) {
	for line, want := range map[string]string{
		"system prune -af":               "'blixard container prune'",
		"run --restart on-failure:x bb":  `"x" is not a number`,
		"run --restart always:2 bb":      "only on-failure",
		"vm update web --restart":        "--now restarts the VM",
		"run -m 536870912 bb":            "512m",
		"volume create -o size=1g v":     "--size 1g",
		"volume create --opt size=1g v":  "--size 1g",
		"volume create --driver local v": "one kind of volume",
	} {
		var out bytes.Buffer
		if code := Run(t.Context(), strings.Fields(line), nil, &out, &out); code == 0 || !strings.Contains(out.String(), want) {
			t.Errorf("%s: exit code %d, want %s in: %s", line, code, want, &out)
		}
	}
}

func TestBuildScriptPrintsUsage(t *testing.T) {
	if out, err := exec.Command("../../../scripts/build", "--help").Output(); err != nil || !strings.HasPrefix(string(out), "scripts/build [--vms | --client] [DIR]") {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestSmallVolumesWarnOfTheirFileSystem(t *testing.T) {
	c := newCopyCluster(t, 2)
	c.want("volume create tiny --size 10 --node n1", "no container can mount")
	c.want("volume update tiny --size 256 --no-wait", "no container can mount")

	c.want("volume create small --size 16 --node n1", `\Asmall\n\z`)
	c.want("volume update small --size 256 --no-wait", "keeps its small journal")

	c.want("volume create stepwise --size 64 --node n1")
	c.want("volume update stepwise --size 256 --no-wait", "keeps its small journal")
}

func TestCreateVolumeAcceptsExistingOne(t *testing.T) {
	c := newCopyCluster(t, 2)
	c.want("volume create v1 --size 16 --node n1 --label a=b --label rule=(x)", `\Av1\n\z`)
	c.want("volume create v1", `\Av1\n\z`)
	c.want("volume create v1 --size 16 --node n1 --copies 1", `\Av1\n\z`)
	c.want("volume create v1 --label a=c", "keeps its labels")
	for flag, value := range map[string]string{"--size": "32", "--node": "n2", "--copies": "2"} {
		c.match(c.run(failure.ExitConflict, &trigger{}, "volume create v1 "+flag+" "+value), flag+" differs")
	}
	c.want("volume inspect " + c.want("volume create", `\Avolume-\w{12}\n\z`))
	c.want("volume ls -q -f label=a=b -f label=rule=(x)", `\Av1\n\z`)
	c.match(c.run(failure.ExitError, &trigger{}, "volume prune -a"), "-f skips")
}

// reportNetwork lets the first host offer ports, except port 18080 of some VMs.
func (c *copyCluster) reportNetwork(vms ...string) {
	c.Lock()
	defer c.Unlock()
	n := c.State.Node(c.nodes[0].ID)
	network := &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOTLESS}
	for _, name := range vms {
		network.PortConflicts = append(network.PortConflicts, &logv1.PortConflict{VmUid: c.State.VM(name).Uid, Port: 18080, Program: "python3"})
	}
	c.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
		NodeId: n.Id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Network: network}}})
}

func TestStoppedVMIsExplained(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	c.reportNetwork()
	c.want("create --name db --size 64m -p 18080:80 -v data:/data postgres:17")
	c.want("run -d --name other --size 64m -v data:/data postgres:17")
	c.want("volume ls", `db \(stopped\)`, `other`, `!other \(stopped\)`)
	for _, verb := range []string{"start", "restart"} {
		c.match(c.run(failure.ExitError, &trigger{}, verb+" db"), "can't "+verb+" db: ", "other uses the volume data")
	}
	c.match(c.run(failure.ExitError, &trigger{}, "cp db:/etc -"), "'blixard start db'", "--volumes-from db")
	c.match(c.run(failure.ExitNotRun, &trigger{}, "create --health-interval 2s postgres:17"), "--health-cmd")
	c.want("container prune -f --filter until=2000-01-01", `\A\z`)
	c.match(c.run(failure.ExitError, &trigger{}, "container prune --filter until=soon"), "want a time")
	c.match(c.run(failure.ExitError, &trigger{}, "container prune --filter until=2999-01-01"), `\Adb\n`, "-f skips")
}

func TestStartExplainsPortsThatAreTaken(t *testing.T) {
	c := newCopyCluster(t, 1)
	c.addImage()
	for _, name := range []string{"db", "rival"} {
		c.want("create --name " + name + " --size 64m -p 18080:80 postgres:17")
	}
	c.reportNetwork("db")
	for _, verb := range []string{"start", "restart"} {
		c.want(verb+" db", `\AWarning: the host n1 does not offer port 18080/tcp, because python3 uses it there.\ndb\n\z`)
	}
	c.match(c.run(failure.ExitError, &trigger{}, "start rival"), "can't start rival: port 18080", "'blixard vm update rival -p HOST:GUEST'")
}
