package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
)

// nomadCluster is three agents of Nomad, each a server and a client, on the machines of a LAN without a way out.
type nomadCluster struct {
	t       testing.TB
	dir     string
	lan     netnstest.LAN
	client  *http.Client
	killers map[int]func() // by the number of the machine
}

// nomadConfig changes no timeout. The arguments are the machine's number, its address, and the agent's directory.
const nomadConfig = `
name                 = "n%[1]d"
bind_addr            = "%[2]s"
data_dir             = "%[3]s"
disable_update_check = true

server {
  enabled          = true
  bootstrap_expect = 3
  server_join { retry_join = ["192.0.2.1"] }
}

client {
  enabled           = true
  network_interface = "eth0"
  servers           = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
  cpu_total_compute = 4000
}

plugin "raw_exec" {
  config { enabled = true }
}
`

func startNomad(t testing.TB) contender {
	c := &nomadCluster{t: t, dir: t.TempDir(), lan: netnstest.NewLAN(t), killers: map[int]func(){}}
	outside := c.lan.Add(overlayClient)
	dial := func(_ context.Context, network, to string) (net.Conn, error) {
		return outside.Dial(network, nil, to, time.Second)
	}
	c.client = &http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: manyClients}}
	t.Cleanup(c.client.CloseIdleConnections)

	for machine := 1; machine <= contenderMachines; machine++ {
		c.startAgent(machine)
	}
	eventually(t, time.Minute, "three ready clients of Nomad", func() error {
		var nodes []struct{ Status string }
		if err := c.call(1, "GET", "nodes?filter=Status==ready", nil, &nodes); err != nil {
			return err
		}
		if len(nodes) != contenderMachines {
			return fmt.Errorf("%d are ready", len(nodes))
		}
		return nil
	})
	return c
}

func (c *nomadCluster) startAgent(machine int) {
	dir := filepath.Join(c.dir, fmt.Sprint("n", machine))
	orPanic(0, os.WriteFile(dir+".hcl", fmt.Appendf(nil, nomadConfig, machine, netnstest.Address(machine), dir), 0o600))
	log := orPanic(os.Create(dir + ".log"))
	defer log.Close()

	// The tasks end with the agent's PID namespace. The agents get no cgroups, because they would share those of the real machine.
	const script = `umount -R /sys/fs/cgroup; exec "$0" agent -config "$1"`
	args := append(enterNamespace(c.lan.Add(machine)), "unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", script, os.Getenv(nomadEnv), dir+".hcl")
	agent := exec.Command(args[0], args[1:]...)
	agent.Env = []string{"PATH=" + os.Getenv("PATH")} // Nomad would use proxies and the settings of clouds
	agent.Stdout = log
	agent.Stderr = log
	agent.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c.killers[machine] = startOnOwnThread(agent)

	c.t.Cleanup(func() {
		c.kill(machine)
		if c.t.Failed() {
			c.t.Logf("--- the end of the log of n%d\n%s", machine, tailOf(string(orPanic(os.ReadFile(log.Name()))), 3000))
		}
	})
}

// startOnOwnThread starts a command on a thread that lasts until the command exits, because Pdeathsig fires when
// that thread ends. kill may be called repeatedly.
func startOnOwnThread(cmd *exec.Cmd) (kill func()) {
	started := make(chan error)
	exited := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		started <- cmd.Start()
		_ = cmd.Wait() // reports the signal
		close(exited)
	}()
	orPanic(0, <-started)

	return func() {
		_ = cmd.Process.Kill() // the process may have ended
		<-exited
	}
}

// call sends a request to the API of a machine. response may be nil.
func (c *nomadCluster) call(machine int, method, path string, request, response any) error {
	url := fmt.Sprintf("http://%s:4646/v1/%s", netnstest.Address(machine), path)
	answer, err := c.client.Do(orPanic(http.NewRequest(method, url, bytes.NewReader(orPanic(json.Marshal(request))))))
	if err != nil {
		return err
	}
	defer answer.Body.Close()

	body, err := io.ReadAll(answer.Body)
	if err != nil {
		return err
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s: %s", method, path, answer.Status, body)
	}
	if response == nil {
		return nil
	}
	return json.Unmarshal(body, response)
}

func (c *nomadCluster) network() netnstest.LAN { return c.lan }
func (c *nomadCluster) witnessFile() string    { return filepath.Join(c.dir, "witnessed") }

func (c *nomadCluster) leader() (machine int) {
	eventually(c.t, time.Minute, "a leader of Nomad", func() error {
		var address string
		if err := c.call(1, "GET", "status/leader", nil, &address); err != nil {
			return err
		}
		_, err := fmt.Fscanf(strings.NewReader(address), "192.0.2.%d:", &machine)
		return err
	})
	return machine
}

func (c *nomadCluster) kill(machine int) { c.killers[machine]() }

type jsonObject = map[string]any

// nomadJob returns a service with one task, and Nomad's defaults for restarts, rescheduling and lost clients.
func nomadJob(name, program string, memoryMiB int, env jsonObject) jsonObject {
	task := jsonObject{
		"Name":      "main",
		"Driver":    "raw_exec",
		"Config":    jsonObject{"command": program},
		"Env":       env,
		"Resources": jsonObject{"MemoryMB": memoryMiB},
	}
	return jsonObject{"ID": name, "TaskGroups": []jsonObject{{"Name": "main", "Tasks": []jsonObject{task}}}}
}

func (c *nomadCluster) runWitness(machine int) {
	env := jsonObject{witnessEnv: c.witnessFile(), "BLIXARD_UID": "witness", "BLIXARD_ATTEMPT": "1"}
	job := nomadJob("witness", orPanic(os.Executable()), 64, env)
	job["Affinities"] = []jsonObject{{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": fmt.Sprint("n", machine), "Weight": 100}}
	orPanic(0, c.call(machine, "PUT", "jobs", jsonObject{"Job": job}, nil))

	eventually(c.t, time.Minute, "the allocation of the witness", func() error {
		var allocations []struct{ NodeName, ClientStatus string }
		if err := c.call(machine, "GET", "job/witness/allocations", nil, &allocations); err != nil {
			return err
		}
		if len(allocations) != 1 || allocations[0].NodeName != fmt.Sprint("n", machine) || allocations[0].ClientStatus != "running" {
			return fmt.Errorf("the allocations are %v", allocations)
		}
		return nil
	})
}

func (c *nomadCluster) creator() func(name string) error {
	const tooManyMiB = 1 << 20
	leader := c.leader()
	return func(name string) error {
		return c.call(leader, "PUT", "jobs", jsonObject{"Job": nomadJob(name, "/bin/true", tooManyMiB, nil)}, nil)
	}
}
