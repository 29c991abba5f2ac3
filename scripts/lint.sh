#!/usr/bin/env bash
# Lints the shell scripts listed below, all Python and the console, after installing the linters.
set -euo pipefail
# shellcheck source=scripts/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
cd "$root"

command -v shellcheck >/dev/null || scripts/setup.sh --packages shellcheck
python_environment lint scripts/lint-requirements.txt
node_environment console-lint scripts/console-lint

shellcheck scripts/capabilities.sh tests/clients/host.sh tests/hardware/*.sh
shellcheck tests/fuzz/rustc.sh scripts/{bench,build,claim-build,fuzz,lint}.sh scripts/s3-test-users \
  scripts/test-{arm,clients,hardware}.sh scripts/test.sh scripts/tools.sh \
  scripts/unity-cxx.sh
shellcheck scripts/{monitor,soak,soak-stages,tools}.sh .ci/run
shellcheck packaging/deb/{postinst,postrm,prerm} scripts/{dist,notices,package,test-dist}.sh
ruff check --no-cache --line-length 100 docs/examples scripts tests
ruff format --no-cache --line-length 100 --check docs/examples/*/*.py scripts/*.py \
  scripts/benchmark/*.py tests/{clients,hardware}/*.py
mypy --strict --ignore-missing-imports --cache-dir=/dev/null docs/examples/*/*.py scripts/*.py \
  scripts/benchmark/*.py
scripts/dashboards.py --check

# ESLint resolves the imports of its configuration from the folder of that file.
cp scripts/console-lint/eslint.config.js "$tools/console-lint"
eslint --config "$tools/console-lint/eslint.config.js" --max-warnings 0 console
tsc --project scripts/console-lint
