package blixardv1

import _ "embed"

// SpecSource is the text of spec.proto, whose comments describe the fields of a VMSpec to editors.
//
//go:embed spec.proto
var SpecSource string
