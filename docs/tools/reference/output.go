package main

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// printed maps each command to the message that it prints with -o json. Every test that runs a
// command checks the output against this.
var printed = map[string]proto.Message{
	"address create":          &blixardv1.Address{},
	"address delete":          &blixardv1.Address{},
	"address list":            &blixardv1.ListAddressesResponse{},
	"address update":          &blixardv1.Address{},
	"alert list":              &blixardv1.ListAlertsResponse{},
	"alert webhook":           &blixardv1.SetWebhookResponse{},
	"cluster verify-access":   &blixardv1.VerifyRevocationsResponse{},
	"user can-i":              &blixardv1.CheckAccessResponse{},
	"backup accept-loss":      &blixardv1.BackupStatus{},
	"backup delete":           &blixardv1.DeleteBackupsResponse{},
	"backup disable":          &blixardv1.BackupStatus{},
	"backup enable":           &blixardv1.BackupStatus{},
	"backup files":            &blixardv1.GetProjectFilesResponse{},
	"backup list":             &blixardv1.ListBackupsResponse{},
	"backup resume-pruning":   &blixardv1.BackupStatus{},
	"backup create":           &blixardv1.BackupStatus{},
	"backup sheet":            &blixardv1.RecoverySheet{},
	"backup status":           &blixardv1.BackupStatus{},
	"cluster accept-disks":    &blixardv1.Restore{},
	"cluster save-state":      &blixardv1.ClusterBackup{},
	"cluster ca":              &blixardv1.Authority{},
	"cluster ca fingerprint":  &blixardv1.Authority{},
	"cluster ca replace":      &blixardv1.Authority{},
	"cluster ca get":          &blixardv1.Authority{},
	"cluster confirm-off":     &blixardv1.Restore{},
	"cluster init":            &blixardv1.Cluster{},
	"cluster join":            &blixardv1.Cluster{},
	"cluster pins":            &blixardv1.Pins{},
	"cluster pins update":     &blixardv1.Pins{},
	"cluster pins get":        &blixardv1.Pins{},
	"cluster rejoin":          &blixardv1.Cluster{},
	"cluster restore":         &blixardv1.Restore{},
	"cluster review-access":   &blixardv1.Restore{},
	"cluster settings":        &blixardv1.Settings{},
	"cluster settings update": &blixardv1.Settings{},
	"cluster settings get":    &blixardv1.Settings{},
	"cluster status":          &blixardv1.Cluster{},
	"compose down":            &blixardv1.DeployPlan{},
	"compose kill":            &blixardv1.VM{},
	"compose port":            &blixardv1.VM{},
	"compose ps":              &blixardv1.ListVMsResponse{},
	"compose restart":         &blixardv1.VM{},
	"compose rm":              &blixardv1.VM{},
	"compose run":             &blixardv1.VM{},
	"compose start":           &blixardv1.VM{},
	"compose stop":            &blixardv1.VM{},
	"compose up":              &blixardv1.DeployPlan{},
	"context trust":           &blixardv1.User{},
	"create":                  &blixardv1.VM{},
	"deploy":                  &blixardv1.DeployPlan{},
	"disk purge":              &blixardv1.OrphanedDisk{},
	"disk list":               &blixardv1.ListVMsResponse{},
	"cluster check":           &blixardv1.MachineReport{},
	"doctor":                  &blixardv1.MachineReport{},
	"events":                  &blixardv1.Event{},
	"image load":              &blixardv1.ImportImageResponse{},
	"image get":               &blixardv1.Image{},
	"image list":              &blixardv1.ListImagesResponse{},
	"image upload":            &blixardv1.Image{},
	"images":                  &blixardv1.ListImagesResponse{},
	"ingress ca":              &blixardv1.Authority{},
	"ingress disable":         &blixardv1.DeployPlan{},
	"ingress enable":          &blixardv1.DeployPlan{},
	"ingress status":          &blixardv1.Ingress{},
	"kill":                    &blixardv1.VM{},
	"kernel list":             &blixardv1.ListKernelsResponse{},
	"kernel outdated":         &blixardv1.ListVMsResponse{},
	"kernel use":              &blixardv1.GuestKernel{},
	"kernel upgrade":          &blixardv1.ListVMsResponse{},
	"load":                    &blixardv1.ImportImageResponse{},
	"login":                   &blixardv1.User{},
	"network allow":           &blixardv1.Network{},
	"network create":          &blixardv1.Network{},
	"network get":             &blixardv1.Network{},
	"network list":            &blixardv1.ListNetworksResponse{},
	"node accept-address":     &blixardv1.Node{},
	"node cordon":             &blixardv1.Node{},
	"node drain":              &blixardv1.Node{},
	"node get":                &blixardv1.Node{},
	"node invite":             &blixardv1.Token{},
	"node label":              &blixardv1.Node{},
	"node blocked":            &blixardv1.ListBlockedServicesResponse{},
	"node unblock":            &blixardv1.BlockedService{},
	"node list":               &blixardv1.ListNodesResponse{},
	"node remove":             &blixardv1.Node{},
	"node stats":              &blixardv1.ListVMStatsResponse{},
	"node uncordon":           &blixardv1.Node{},
	"pause":                   &blixardv1.VM{},
	"port":                    &blixardv1.VM{},
	"ps":                      &blixardv1.ListVMsResponse{},
	"project delete":          &blixardv1.DeployPlan{},
	"project rollback":        &blixardv1.DeployPlan{},
	"pull":                    &blixardv1.Image{},
	"cluster rehearse":        &blixardv1.RehearseLossResponse{},
	"restart":                 &blixardv1.VM{},
	"rm":                      &blixardv1.VM{},
	"rmi":                     &blixardv1.Image{},
	"run":                     &blixardv1.VM{},
	"secret create":           &blixardv1.Secret{},
	"secret delete":           &blixardv1.Secret{},
	"secret list":             &blixardv1.ListSecretsResponse{},
	"snapshot create":         &blixardv1.Snapshot{},
	"snapshot get":            &blixardv1.Snapshot{},
	"snapshot list":           &blixardv1.ListSnapshotsResponse{},
	"snapshot restore":        &blixardv1.VM{},
	"start":                   &blixardv1.VM{},
	"stats":                   &blixardv1.ListVMStatsResponse{},
	"stop":                    &blixardv1.VM{},
	"tag":                     &blixardv1.Image{},
	"system df":               &blixardv1.MeasureSpaceResponse{},
	"token create":            &blixardv1.Token{},
	"token list":              &blixardv1.ListTokensResponse{},
	"token revoke":            &blixardv1.Token{},
	"unpause":                 &blixardv1.VM{},
	"user invite":             &blixardv1.Token{},
	"user list":               &blixardv1.ListUsersResponse{},
	"user remove":             &blixardv1.User{},
	"user update":             &blixardv1.User{},
	"version":                 &blixardv1.ProgramVersion{},
	"vm build":                &blixardv1.VM{},
	"vm clone":                &blixardv1.VM{},
	"vm create":               &blixardv1.VM{},
	"vm delete":               &blixardv1.VM{},
	"vm diff":                 &blixardv1.ListVMGenerationsResponse{},
	"vm explain":              &blixardv1.ExplainVMResponse{},
	"vm get":                  &blixardv1.VM{},
	"vm history":              &blixardv1.ListVMGenerationsResponse{},
	"vm key":                  &blixardv1.HostKey{},
	"vm list":                 &blixardv1.ListVMsResponse{},
	"vm migrate":              &blixardv1.VM{},
	"vm pause":                &blixardv1.VM{},
	"vm restart":              &blixardv1.VM{},
	"vm resume":               &blixardv1.VM{},
	"vm rollback":             &blixardv1.VM{},
	"vm start":                &blixardv1.VM{},
	"vm stop":                 &blixardv1.VM{},
	"vm accept-share":         &blixardv1.VM{},
	"vm unshare":              &blixardv1.VM{},
	"vm update":               &blixardv1.VM{},
	"volume create":           &blixardv1.Volume{},
	"volume export":           &blixardv1.Volume{},
	"volume get":              &blixardv1.Volume{},
	"volume import":           &blixardv1.Volume{},
	"volume list":             &blixardv1.ListVolumesResponse{},
	"volume prune":            &blixardv1.Volume{},
	"volume recover":          &blixardv1.Volume{},
	"volume repair":           &blixardv1.Volume{},
	"volume update":           &blixardv1.Volume{},
	"volume verify":           &blixardv1.Volume{},
}

type object = map[string]any

// schemas collects the definitions of messages.
type schemas struct{ defs object }

func (s schemas) messageSchema(d protoreflect.MessageDescriptor) object {
	switch d.FullName() {
	case "google.protobuf.Timestamp":
		return object{"type": "string", "format": "date-time"}
	case "google.protobuf.Duration":
		return object{"type": "string"}
	}
	name := strings.TrimPrefix(string(d.FullName()), "blixard.v1.")
	ref := object{"$ref": "#/$defs/" + name}
	if s.defs[name] != nil {
		return ref
	}
	def := object{"type": "object"}
	s.defs[name] = def
	properties := object{}
	required := []string{}
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		properties[string(f.Name())] = s.fieldSchema(f)
		if f.ContainingOneof() == nil || f.HasOptionalKeyword() {
			required = append(required, string(f.Name()))
		}
	}
	slices.Sort(required)
	def["properties"] = properties
	def["required"] = required
	return ref
}

func (s schemas) fieldSchema(f protoreflect.FieldDescriptor) object {
	switch {
	case f.IsMap():
		return object{"type": "object", "additionalProperties": s.valueSchema(f.MapValue())}
	case f.IsList():
		return object{"type": "array", "items": s.valueSchema(f)}
	case f.HasPresence() && (f.ContainingOneof() == nil || f.HasOptionalKeyword()):
		return object{"anyOf": []any{s.valueSchema(f), object{"type": "null"}}}
	}
	return s.valueSchema(f)
}

func (s schemas) valueSchema(f protoreflect.FieldDescriptor) object {
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return s.messageSchema(f.Message())
	case protoreflect.EnumKind:
		names := []string{}
		for i := range f.Enum().Values().Len() {
			names = append(names, string(f.Enum().Values().Get(i).Name()))
		}
		return object{"enum": names}
	case protoreflect.BoolKind:
		return object{"type": "boolean"}
	case protoreflect.StringKind, protoreflect.BytesKind:
		return object{"type": "string"}
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		return object{"type": []string{"number", "string"}} // "NaN" is a string
	}
	return object{"type": "integer"}
}

// outputSchema returns a JSON schema with one property per command, which describes its output.
func outputSchema() []byte {
	s := schemas{object{}}
	commands := object{}
	for _, name := range slices.Sorted(maps.Keys(printed)) {
		commands[name] = s.messageSchema(printed[name].ProtoReflect().Descriptor())
	}
	for name, value := range printedValues {
		commands[name] = typeSchema(reflect.TypeOf(value))
	}
	b, err := json.MarshalIndent(object{
		"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "The output of blixard COMMAND -o json, by COMMAND",
		"type": "object", "properties": commands, "$defs": s.defs,
	}, "", " ")
	if err != nil {
		panic(err)
	}
	return append(b, '\n')
}
