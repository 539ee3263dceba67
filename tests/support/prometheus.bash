# Sourced after prepare.bash: puts prometheus and promtool on the PATH.
need_programs prometheus=prometheus promtool=prometheus
