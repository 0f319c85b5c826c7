"""VGG networks.

Simonyan and Zisserman, "Very Deep Convolutional Networks for Large-Scale Image Recognition", ICLR 2015
(arXiv:1409.1556), configurations A, D and E.
"""

from __future__ import annotations

from torch import nn, optim

from roleml.library.models.torch.classification import SimpleTorchXYModel

# (convolutions, channels) of each block; every block halves width and height
BLOCKS = {
    "VGG11": ((1, 64), (1, 128), (2, 256), (2, 512), (2, 512)),
    "VGG16": ((2, 64), (2, 128), (3, 256), (3, 512), (3, 512)),
    "VGG19": ((2, 64), (2, 128), (4, 256), (4, 512), (4, 512)),
}


class VGGModel(SimpleTorchXYModel):
    """A model for images `(b, in_channels, 224, 224)` and 10 classes, trained by Adam.

    It has about 130 million parameters. Options: `type` is 'VGG11', 'VGG16' or 'VGG19'. `lr` is the learning
    rate. The other options are those of `SimpleTorchModel`. The loss is the cross entropy.
    """

    def build_model(  # type: ignore[override]  # other options are mistakes
        self,
        *,
        type: str = "VGG11",
        in_channels: int = 1,
        lr: float = 0.00001,
    ) -> tuple[nn.Module, optim.Optimizer, nn.Module]:
        """Return a VGG network for 224x224 images, its Adam optimiser, and the cross-entropy loss."""
        module = nn.Sequential(
            *_convolutions(type, in_channels),
            nn.Flatten(),
            nn.Linear(512 * 7 * 7, 4096),
            nn.ReLU(),
            nn.Dropout(0.5),
            nn.Linear(4096, 4096),
            nn.ReLU(),
            nn.Dropout(0.5),
            nn.Linear(4096, 10),
        )
        _initialise(module)
        return module, optim.Adam(module.parameters(), lr=lr), nn.CrossEntropyLoss()


class VGGLiteModel(SimpleTorchXYModel):
    """A model for images `(b, in_channels, 32, 32)` and 10 classes: the convolutions and one linear layer.

    The options and the loss are the same as for `VGGModel`.
    """

    def build_model(  # type: ignore[override]  # other options are mistakes
        self,
        *,
        type: str = "VGG11",
        in_channels: int = 1,
        lr: float = 0.0001,
    ) -> tuple[nn.Module, optim.Optimizer, nn.Module]:
        """Return a VGG network for 32x32 images, its Adam optimiser, and the cross-entropy loss."""
        module = nn.Sequential(*_convolutions(type, in_channels), nn.Flatten(), nn.Linear(512, 10))
        _initialise(module)
        return module, optim.Adam(module.parameters(), lr=lr), nn.CrossEntropyLoss()


def _initialise(module: nn.Module) -> None:
    """Draw initial weights with which signals keep their variance through many layers with ReLU.

    He et al., "Delving Deep into Rectifiers", ICCV 2015 (arXiv:1502.01852). With the usual weights of torch,
    the networks do not begin to learn.
    """
    for weight in module.parameters():
        if weight.dim() == 1:
            nn.init.zeros_(weight)
        else:
            nn.init.kaiming_normal_(weight, nonlinearity="relu")


def _convolutions(name: str, in_channels: int) -> list[nn.Module]:
    """Return the convolution, ReLU and pooling layers of the variant `name`, such as "VGG11"."""
    if name not in BLOCKS:
        raise ValueError(f"unknown VGG type {name!r}: choose {', '.join(BLOCKS)}")
    layers: list[nn.Module] = []
    for convolutions, channels in BLOCKS[name]:
        for _ in range(convolutions):
            layers += [nn.Conv2d(in_channels, channels, kernel_size=3, padding=1), nn.ReLU()]
            in_channels = channels
        layers.append(nn.MaxPool2d(kernel_size=2, stride=2))
    return layers
