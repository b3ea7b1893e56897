package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/testtier"
)

// The directory of the Python client, and the interpreter that has its libraries.
var (
	pythonClient = orPanic(filepath.Abs("../../../rpc/client/python"))
	python       = filepath.Join(pythonClient, ".venv/bin/python")
)

// The Python client reads errors, sends streams, and has each change executed once.
func TestPythonClient(t *testing.T) {
	if _, err := os.Stat(filepath.Join(pythonClient, "blixard/v1")); err != nil {
		t.Skip("the client is not built, which 'scripts/python-client' does")
	}
	t.Parallel()

	c := startCluster(t, 1)
	ca := filepath.Join(c.dir, "ca.pem")
	putFile(t, ca, c.Must("cluster", "ca"))

	cmd := exec.CommandContext(t.Context(), python, filepath.Join(pythonClient, "client_test.py"))
	cmd.Env = append(os.Environ(), "BLIXARD_TOKEN="+c.tls.Bearer(), "SSL_CERT_FILE="+ca)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// controllers are programs that keep a number of VMs with a label alive.
var controllers = []struct {
	app, directory string
	command        []string
}{
	{"go", ".", []string{"./controller"}},
	{"python", pythonClient, []string{python, "controller.py"}},
	{"typescript", "../../../rpc/client/typescript", []string{"node", "controller.js"}},
}

// Controllers in three languages keep their VMs alive while servers are killed.
func TestControllersSurviveLeaderCrashes(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const count = 2
	if out, err := exec.Command("go", "build", "-o", bin+"/", "github.com/blixard/blixard/rpc/client/controller").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c := startCluster(t, 3, shortLease)
	servers := c.serverList()
	ca := filepath.Join(c.dir, "ca.pem")
	if err := os.WriteFile(ca, []byte(c.Must("cluster", "ca")), 0o600); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, len(controllers))
	var apps []string
	for _, x := range controllers {
		if x.directory == "." {
			x.directory = bin
		} else if _, err := exec.LookPath(x.command[0]); err != nil {
			t.Logf("%s is not installed, which scripts/test --all does", x.command[0])
			continue
		}
		cmd := exec.CommandContext(t.Context(), x.command[0], append(x.command[1:], servers, x.app, fmt.Sprint(count))...)
		log, err := os.Create(filepath.Join(c.dir, x.app))
		if err != nil {
			t.Fatal(err)
		}
		cmd.Env = append(os.Environ(), "BLIXARD_TOKEN="+c.tls.Bearer(), "SSL_CERT_FILE="+ca, "NODE_EXTRA_CA_CERTS="+ca)
		cmd.Dir = x.directory
		cmd.Stdout = log
		cmd.Stderr = log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		apps = append(apps, x.app)
		go func() {
			err := cmd.Wait()
			log.Close()
			ended <- fmt.Errorf("the controller in %s has ended: %v\n%s", x.app, err, orPanic(os.ReadFile(log.Name())))
		}()
	}
	all := client.Dial(strings.Split(servers, ","), c.tls)
	t.Cleanup(all.Close)
	// running waits until each controller's VMs run, and returns one VM per controller.
	running := func() (some []*blixardv1.VM) {
		t.Helper()
		c.Eventually(2*time.Minute, "all controllers have their VMs", func() error {
			select {
			case err := <-ended:
				t.Fatal(err)
			default:
			}
			some = nil
			for _, app := range apps {
				r, err := all.API.VM.ListVMs(testContext(t), &blixardv1.ListVMsRequest{Labels: map[string]string{"app": app}})
				if err != nil {
					return err
				}
				wanted := 0
				up := 0
				for _, vm := range r.Vms {
					if vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED {
						continue
					}
					wanted++
					if vm.Status.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
						up++
					}
					if wanted == 1 {
						some = append(some, vm)
					}
				}
				if wanted > count {
					t.Fatalf("the controller in %s has created %d VMs of %d", app, wanted, count)
				}
				if up != count {
					return fmt.Errorf("%s has %d VMs, of which %d run", app, wanted, up)
				}
			}
			return nil
		})
		return some
	}
	some := running()
	for range 2 {
		n := c.Leader()
		n.Kill()
		for _, vm := range some {
			if _, err := all.API.VM.DeleteVM(testContext(t), &blixardv1.DeleteVMRequest{Name: vm.Name, Uid: vm.Uid}); err != nil {
				t.Fatal(err)
			}
		}
		some = running()
		n.Start().Await()
	}
}
