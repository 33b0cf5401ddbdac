//go:build !unix

package output

import "os"

func drawableWidth(*os.File) int { return 0 }
