package vm

import (
	"context"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/access"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// temporaryProject closes the temporary VMs of admins to editors, who could otherwise read their variables and enter them.
const temporaryProject = "blixard-temporary"

// TemporaryProject returns the project for the temporary VMs and volumes of a user, which is "" unless that is an admin.
func TemporaryProject(cli *cmdclient.Client) (string, error) {
	err := cli.Require(access.Deploy)
	if connect.CodeOf(err) == connect.CodePermissionDenied {
		return "", nil
	}
	return temporaryProject, err
}

// DeleteTemporaryVolume deletes a volume unless it is gone or in use, and waits for that, also after an interruption.
func DeleteTemporaryVolume(cli *cmdclient.Client, volume *blixardv1.Volume, purge bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(cli.CommandContext()), time.Minute)
	defer cancel()
	return deleteUnusedVolumes(ctx, cli, []*blixardv1.Volume{volume}, purge)
}

// WithTemporary boots a VM for the work of another command, calls use, and deletes the VM. Its program starts when use attaches.
func WithTemporary(cli *cmdclient.Client, namePrefix string, spec *blixardv1.VMSpec, use func(*blixardv1.VM) error) error {
	project, err := TemporaryProject(cli)
	if err != nil {
		return err
	}

	request := &blixardv1.CreateVMRequest{NamePrefix: namePrefix, Project: project, Spec: spec, AwaitClient: true}
	vm, err := cli.API.VM.CreateVM(cli.Context(), request)
	if err != nil {
		// The user has written no spec, so the name of its field would only confuse.
		refusal := failure.AsFailure(err)
		refusal.What = strings.TrimPrefix(refusal.What, client.ErrorDetail(err).GetField()+": ")
		return refusal
	}

	defer creation{vm: vm}.undo(cli)

	advise := func([]string) string { return "'blixard node list' shows the state of the hosts" }
	if refusal := awaitHost(cli, vm, advise); refusal != nil {
		refusal.What = "no host can run the command's temporary VM"
		return refusal
	}
	if _, err := awaitBoot(cli, vm); err != nil {
		return err
	}
	return use(vm)
}

// WithNewVolume creates a volume and calls fill. If that fails, the volume is deleted again.
func WithNewVolume(cli *cmdclient.Client, request *blixardv1.CreateVolumeRequest, fill func() error) error {
	volume, err := cli.API.Volume.CreateVolume(cli.Context(), request)
	if err != nil {
		return err
	}
	if err := fill(); err != nil {
		creation{volumes: []*blixardv1.Volume{volume}}.undo(cli)
		return err
	}
	return nil
}
