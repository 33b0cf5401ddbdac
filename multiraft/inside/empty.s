// This file lets Go files of this package declare functions without a body.
