"""The environment variables that change what a machine does, and that hold no secret.

A systemd unit copies them from the owner's shell, and a run in a sandbox inherits them. Each is named in
full, so that no secret matches by chance.
"""

from __future__ import annotations

SETTING_VARIABLES = (
    # RoleML and Python. The time zone decides the meaning of `hours`.
    "ROLEML_DEVICE ROLEML_KEYS ROLEML_SHARE ROLEML_THRESHOLD PYTHONPATH TMPDIR TZ "
    "ROLEML_SPOOL_FOLDER ROLEML_SPOOL_FROM_MB ROLEML_SPOOL_LIMIT_MB "
    # GPUs
    "CUDA_VISIBLE_DEVICES CUDA_DEVICE_ORDER CUDA_HOME CUBLAS_WORKSPACE_CONFIG LD_LIBRARY_PATH "
    "HIP_VISIBLE_DEVICES ROCR_VISIBLE_DEVICES HSA_OVERRIDE_GFX_VERSION ZE_AFFINITY_MASK "
    "PYTORCH_ALLOC_CONF PYTORCH_CUDA_ALLOC_CONF "
    # threads
    "OMP_NUM_THREADS OPENBLAS_NUM_THREADS MKL_NUM_THREADS "
    # downloaded models and data
    "HF_HOME HF_HUB_CACHE HF_DATASETS_CACHE HF_HUB_OFFLINE HF_DATASETS_OFFLINE TRANSFORMERS_CACHE "
    "TRANSFORMERS_OFFLINE TORCH_HOME SCIKIT_LEARN_DATA XDG_CACHE_HOME "
    # the network
    "SSL_CERT_FILE SSL_CERT_DIR REQUESTS_CA_BUNDLE NO_PROXY no_proxy"
).split()
