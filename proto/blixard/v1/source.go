package blixardv1

import "embed"

// SpecSources has the .proto files whose comments describe the fields of spec files to editors.
//
//go:embed spec.proto document.proto volume.proto network.proto
var SpecSources embed.FS
