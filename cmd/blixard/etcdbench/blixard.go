package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

const hostCount = 3

// blixard returns a system whose VMs are all placed, or all too large for each host.
func blixard(name, program string, placed bool) system {
	kind := ", VMs that fit no host"
	spec := &blixardv1.VMSpec{MemoryBytes: 1 << 40, Source: &blixardv1.VMSpec_Process{
		Process: &blixardv1.Process{Argv: []string{"/bin/echo", text}}}}
	if placed {
		kind = ", VMs that are placed"
		spec.MemoryBytes = 32 << 20
	}
	return system{name: name + kind, start: func(ctx context.Context, c *cluster) error {
		token, servers, err := startBlixard(ctx, c, program)
		c.dial = func(i int) (conn, error) {
			first := i % serverCount
			return newConn(client.Dial(slices.Concat(servers[first:], servers[:first]), token.TLS()), spec, placed), nil
		}
		return err
	}}
}

// startBlixard starts servers and hosts, and then pauses the hosts: they would use the machine to start the VMs. With
// the longest interval between renewals, the hosts are ready for three more minutes.
func startBlixard(ctx context.Context, c *cluster, program string) (_ *mtls.Token, servers []string, _ error) {
	addresses, err := freeAddresses(serverCount + hostCount)
	if err != nil {
		return nil, nil, err
	}
	runDir := func(i int) string { return filepath.Join(c.dir, fmt.Sprintf("run%d", i)) }
	// command returns the token that the command has printed, if any.
	command := func(node int, args ...string) (token string, err error) {
		err = await(ctx, fmt.Sprint(args[:2]), func(ctx context.Context) error {
			out, err := exec.CommandContext(ctx, program, append(args, "--server", "unix://"+runDir(node)+"/blixard.sock")...).CombinedOutput()
			if token = regexp.MustCompile(`blx\w+\.\S+`).FindString(string(out)); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
		return token, err
	}
	for i, address := range addresses {
		name := fmt.Sprintf("n%d", i)
		role := "server"
		if i >= serverCount {
			role = "host"
		}
		err := c.startProcess(name, program, "serve", "--name", name, "--role", role, "--listen", address, "--data-dir", filepath.Join(c.dir, name),
			"--run-dir", runDir(i), "--allow", "process", "--vcpus", "4096", "--memory", "900GiB", "--kvm", "no",
			"--cgroup", "none", "--network-mode", "rootless")
		invitation := ""
		if err == nil && i == 0 {
			_, err = command(0, "cluster", "init", "--renew", "1m", "--lease", "10m")
		} else if err == nil {
			if invitation, err = command(0, "node", "invite", "--role", role); err == nil {
				_, err = command(i, "cluster", "join", invitation)
			}
		}
		if err != nil {
			return nil, nil, err
		}
	}
	printed, err := command(0, "token", "create", "bench", "--role", "admin")
	if err != nil {
		return nil, nil, err
	}
	token, err := mtls.ParseToken(printed)
	if err != nil {
		return nil, nil, err
	}
	if err := await(ctx, "the nodes", func(ctx context.Context) error { return checkReady(ctx, token) }); err != nil {
		return nil, nil, err
	}
	for _, host := range c.processes[serverCount:] {
		err = errors.Join(err, host.Process.Signal(syscall.SIGSTOP))
	}
	return token, addresses[:serverCount], err
}

func checkReady(ctx context.Context, token *mtls.Token) error {
	c := client.DialToken(token)
	defer c.Close()
	list, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
	for _, n := range list.GetNodes() {
		if n.Status.Phase != blixardv1.NodePhase_NODE_PHASE_READY || n.Status.Server != n.Status.Voter {
			return fmt.Errorf("the node %s is not ready", n.Name)
		}
	}
	return err
}

func newConn(c *client.Client, spec *blixardv1.VMSpec, placed bool) conn {
	check := func(vm *blixardv1.VM, err error) error {
		if err == nil && (vm.GetStatus().GetNode() != "") != placed {
			return fmt.Errorf("the VM %s has the wrong status: %s", vm.GetName(), vm.GetStatus())
		}
		return err
	}
	return conn{
		create: func(ctx context.Context, name string) error {
			return check(c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: spec}))
		},
		read: func(ctx context.Context, name string) error {
			return check(c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name}))
		},
		createAll: func(ctx context.Context, names []string) error {
			batch := &blixardv1.BatchCreateVMsRequest{}
			for _, name := range names {
				batch.Requests = append(batch.Requests, &blixardv1.CreateVMRequest{Name: name, Spec: spec})
			}
			resp, err := c.API.VM.BatchCreateVMs(ctx, batch)
			for _, r := range resp.GetResults() {
				if r.Error != nil {
					return errors.New(r.Error.Message)
				}
				err = check(r.Vm, err)
			}
			return err
		},
		close: c.Close,
	}
}
