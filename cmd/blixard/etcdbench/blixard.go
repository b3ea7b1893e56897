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

// firstServer is the number of the node that creates the cluster.
const firstServer = 0

// blixard returns a system whose VMs are all placed, or all too large for each host.
func blixard(name, program string, placed bool) system {
	spec := &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/echo", text}}},
	}
	if placed {
		name += ", VMs that are placed"
		spec.MemoryBytes = 32 << 20
	} else {
		name += ", VMs that fit no host"
		spec.MemoryBytes = 1 << 40
	}

	start := func(ctx context.Context, c *cluster) error {
		token, servers, err := startBlixard(ctx, c, program)
		if err != nil {
			return err
		}
		c.dial = func(i int) (conn, error) {
			first := i % serverCount
			rotated := slices.Concat(servers[first:], servers[:first])
			return newConn(client.Dial(rotated, token.TLS()), spec, placed), nil
		}
		return nil
	}
	return system{name: name, start: start}
}

// startBlixard starts servers and hosts, and then pauses the hosts: they would use the machine to start the VMs. With
// the longest interval between renewals, the hosts are ready for three more minutes.
func startBlixard(ctx context.Context, c *cluster, program string) (token *mtls.Token, servers []string, err error) {
	addresses, err := freeAddresses(serverCount + hostCount)
	if err != nil {
		return nil, nil, err
	}
	nodes := blixardNodes{cluster: c, program: program}
	for i, address := range addresses {
		if err := nodes.add(ctx, i, address); err != nil {
			return nil, nil, err
		}
	}

	printed, err := nodes.command(ctx, firstServer, "token", "create", "bench", "--role", "admin")
	if err != nil {
		return nil, nil, err
	}
	token, err = mtls.ParseToken(printed)
	if err != nil {
		return nil, nil, err
	}
	err = await(ctx, "the nodes", func(ctx context.Context) error { return checkReady(ctx, token) })
	if err != nil {
		return nil, nil, err
	}

	for _, host := range c.processes[serverCount:] {
		if err := host.Process.Signal(syscall.SIGSTOP); err != nil {
			return nil, nil, err
		}
	}
	return token, addresses[:serverCount], nil
}

// blixardNodes runs the nodes of a cluster, which are numbered from 0. The servers come first.
type blixardNodes struct {
	cluster *cluster
	program string
}

func (b blixardNodes) runDir(node int) string {
	return filepath.Join(b.cluster.dir, fmt.Sprintf("run%d", node))
}

// add starts a node. The first server creates the cluster, and the others join it.
func (b blixardNodes) add(ctx context.Context, node int, address string) error {
	name := fmt.Sprintf("n%d", node)
	role := "server"
	if node >= serverCount {
		role = "host"
	}
	err := b.cluster.startProcess(name, b.program, "serve",
		"--name", name, "--role", role, "--listen", address,
		"--data-dir", filepath.Join(b.cluster.dir, name), "--run-dir", b.runDir(node),
		"--allow", "process", "--vcpus", "4096", "--memory", "900GiB",
		"--kvm", "no", "--cgroup", "none", "--network-mode", "rootless")
	if err != nil {
		return err
	}

	if node == firstServer {
		_, err := b.command(ctx, firstServer, "cluster", "init", "--renew", "1m", "--lease", "10m")
		return err
	}

	invitation, err := b.command(ctx, firstServer, "node", "invite", "--role", role)
	if err != nil {
		return err
	}
	_, err = b.command(ctx, node, "cluster", "join", invitation)
	return err
}

var tokenPattern = regexp.MustCompile(`blx\w+\.\S+`)

// command repeats a command at a node until it succeeds, and returns the token that it has printed, if any.
func (b blixardNodes) command(ctx context.Context, node int, args ...string) (string, error) {
	what := fmt.Sprint(args[:2])
	args = append(args, "--server", "unix://"+b.runDir(node)+"/blixard.sock")

	var token string
	err := await(ctx, what, func(ctx context.Context) error {
		output, err := exec.CommandContext(ctx, b.program, args...).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, output)
		}
		token = tokenPattern.FindString(string(output))
		return nil
	})
	return token, err
}

// checkReady returns an error unless all nodes are ready, and all servers vote.
func checkReady(ctx context.Context, token *mtls.Token) error {
	c := client.DialToken(token)
	defer c.Close()
	list, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
	if err != nil {
		return err
	}

	for _, node := range list.GetNodes() {
		if node.Status.Phase != blixardv1.NodePhase_NODE_PHASE_READY || node.Status.Server != node.Status.Voter {
			return fmt.Errorf("the node %s is not ready", node.Name)
		}
	}
	return nil
}

func newConn(c *client.Client, spec *blixardv1.VMSpec, placed bool) conn {
	b := blixardConn{client: c, spec: spec, placed: placed}
	return conn{create: b.create, read: b.read, createAll: b.createAll, close: c.Close}
}

// blixardConn creates and reads VMs, and checks each response.
type blixardConn struct {
	client *client.Client
	spec   *blixardv1.VMSpec
	placed bool // whether each VM must have a host, or must have none
}

func (b blixardConn) create(ctx context.Context, name string) error {
	vm, err := b.client.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: b.spec})
	if err != nil {
		return err
	}
	return b.checkPlacement(vm)
}

func (b blixardConn) read(ctx context.Context, name string) error {
	vm, err := b.client.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
	if err != nil {
		return err
	}
	return b.checkPlacement(vm)
}

func (b blixardConn) createAll(ctx context.Context, names []string) error {
	batch := &blixardv1.BatchCreateVMsRequest{}
	for _, name := range names {
		batch.Requests = append(batch.Requests, &blixardv1.CreateVMRequest{Name: name, Spec: b.spec})
	}
	response, err := b.client.API.VM.BatchCreateVMs(ctx, batch)
	if err != nil {
		return err
	}

	for _, result := range response.GetResults() {
		if result.Error != nil {
			return errors.New(result.Error.Message)
		}
		if err := b.checkPlacement(result.Vm); err != nil {
			return err
		}
	}
	return nil
}

func (b blixardConn) checkPlacement(vm *blixardv1.VM) error {
	hasHost := vm.GetStatus().GetNode() != ""
	if hasHost != b.placed {
		return fmt.Errorf("the VM %s has the wrong status: %s", vm.GetName(), vm.GetStatus())
	}
	return nil
}
